# A boot sector for QEMU's machine "pc", which counts in the second sector of its IDE disk.
#
# It prints these lines on its serial port, each with eight hexadecimal digits:
#   S  it has started, and found this number on the disk
#   W  it has written and flushed this number
#   X  the disk has this number, which is not the last one that this copy wrote
# It powers off at the ACPI power button, and at any key.

        .code16
        .set BUFFER, 0x8000
        .set TICKS, 0x46c               # The BIOS counts 18 ticks a second here.
        .set ATA_DATA, 0x1f0
        .set ATA_COUNT, 0x1f2
        .set ATA_COMMAND, 0x1f7
        .set ATA_CONTROL, 0x3f6
        .set SERIAL, 0x3f8
        .set POWER_BUTTON, 0x100

        xor %ax, %ax
        mov %ax, %ds
        mov %ax, %es
        mov %ax, %ss
        mov $0x7c00, %sp
        cld

        # Fill 4 MiB, so that a migration has pages to copy. TCG checks no segment limits.
        mov $0x100000, %edi
        mov $0x100000, %ecx
        dec %ax
        addr32 rep stosl

        mov $0x80000b40, %eax           # PCI function 00:01.3 has the ACPI ports' address.
        mov $0xcf8, %dx
        out %eax, %dx
        mov $0xcfc, %dx
        in %dx, %ax
        and $0xffc0, %ax
        mov %ax, %bp                    # %bp keeps that address.
        lea 2(%bp), %dx
        mov $POWER_BUTTON, %ax
        out %ax, %dx

        mov $ATA_CONTROL, %dx           # The disk's interrupt must end a hlt.
        xor %al, %al
        out %al, %dx

        call read
        mov BUFFER, %esi                # %esi keeps the counter.
        mov $'S', %al
        call print

count:  call read
        cmp BUFFER, %esi
        je 1f
        mov $'X', %al
        call print
1:      inc %esi
        mov %esi, BUFFER
        call write
        mov $'W', %al
        call print

        mov TICKS, %bx
2:      sti
        hlt
        mov TICKS, %ax
        sub %bx, %ax
        cmp $4, %ax
        jb 2b

        mov $1, %ah                     # Has a key been pressed?
        int $0x16
        jnz off
        mov %bp, %dx
        in %dx, %ax
        test $POWER_BUTTON, %ax
        jz count

off:    lea 4(%bp), %dx
        mov $0x2000, %ax                # Enter the sleep state S5.
        out %ax, %dx
stop:   hlt
        jmp stop

read:   mov $0x20, %bl
        call command
        mov $BUFFER, %di
        rep insw
        ret

write:  mov $0x30, %bl
        call command
        push %si
        mov $BUFFER, %si
        rep outsw
        pop %si
        call wait
        mov $0xe7, %bl                  # FLUSH CACHE

# Send the command %bl for sector 1, and wait. Leave %dx and %cx ready for the transfer.
command:
        mov $ATA_COUNT, %dx
        mov $address, %di
1:      mov (%di), %al
        out %al, %dx
        inc %di
        inc %dx
        cmp $ATA_COMMAND, %dx
        jne 1b
        mov %bl, %al
        out %al, %dx
wait:   mov $ATA_COMMAND, %dx
1:      cli
        in %dx, %al
        test $0x80, %al                 # busy
        jz 2f
        sti
        hlt
        jmp 1b
2:      sti
        test $0x21, %al                 # A failed request must never be acknowledged.
        jnz stop
        mov $ATA_DATA, %dx
        mov $256, %cx
        ret

# Print the letter %al and the number in the buffer.
print:  mov $SERIAL, %dx
        out %al, %dx
        mov BUFFER, %ebx
        mov $8, %cx
1:      rol $4, %ebx
        mov %bl, %al
        and $15, %al
        add $'0', %al
        cmp $'9', %al
        jbe 2f
        add $'a' - '9' - 1, %al
2:      out %al, %dx
        loop 1b
        mov $'\n', %al
        out %al, %dx
        ret

address:
        .byte 1, 1, 0, 0, 0xe0          # One sector, at LBA 1 of the first disk.
        .org 510
        .word 0xaa55
