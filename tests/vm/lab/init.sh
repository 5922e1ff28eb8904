#!/bin/sh
# The first process of a guest: mounts the host's root file system read-only with a writable
# layer in memory above it, prepares what a booted host has, and goes on there.
# The kernel's command line names the guest's own folder on the host (lab.dir=...); its file
# boot.env says the rest: see boot.py.
set -eu
export PATH=/bin
/bin/busybox --install -s /bin
trap 'echo "LAB: init failed"; poweroff -f' EXIT

mount -t devtmpfs dev /dev
mount -t proc proc /proc
mount -t sysfs sys /sys
while read -r module; do
    insmod "/modules/$module" || echo "LAB: goes on without $module" # this processor cannot
done </modules/order

for word in $(cat /proc/cmdline); do
    case $word in lab.dir=*) lab_dir=${word#lab.dir=} ;; esac
done
if [ -e /sys/block/ubda ]; then # User-Mode Linux
    drive=ubd
    mount -t hostfs -o ro,/ host /host
    ip link set vec0 name eth0
else
    drive=vd
    mount -t 9p -o "ro,trans=virtio,version=9p2000.L,msize=524288,cache=loose" host /host
fi
# shellcheck source=/dev/null  # made by boot.py
. "/host$lab_dir/boot.env"

if [ "$lab_userland" = installed ]; then
    own=$(grep -lx lab-persist /sys/block/"$drive"*/serial | cut -d/ -f4)
    mount -t ext4 "/dev/$own" /rw
else
    mount -t tmpfs -o size=75% rw /rw
fi
mkdir -p /rw/upper /rw/work
mount -t overlay -o "lowerdir=/host$lab_root,upperdir=/rw/upper,workdir=/rw/work" overlay /new
if [ "$lab_userland" = installed ] && [ ! -e /rw/booted ]; then
    # A new machine, without the services that happen to be enabled on the host.
    cd /new/etc
    rm -rf systemd/system/multi-user.target.wants systemd/system/timers.target.wants rc?.d/*
    rm -f ../usr/sbin/policy-rc.d ../var/lib/dbus/machine-id
    tr -d - </proc/sys/kernel/random/uuid >machine-id
    cd /
    touch /rw/booted
fi

for dir in dev proc sys; do mount -o move "/$dir" "/new/$dir"; done
rm -r /dev
ln -s /new/dev /dev
for dir in run tmp; do mount -t tmpfs -o size=50% "$dir" "/new/$dir"; done
chmod 1777 /new/tmp
mkdir -p /new/dev/pts /new/dev/shm /new/run/lab
mount -t devpts -o ptmxmode=666 pts /new/dev/pts
mount -t tmpfs shm /new/dev/shm
ln -sf /proc/self/fd /new/dev/fd
mkdir /new/run/lab/bin
cp /bin/busybox /new/run/lab/bin/busybox
chroot /new /run/lab/bin/busybox --install -s /run/lab/bin

# What these fresh file systems now hide, although the guest needs it, is put back.
for path in $lab_paths; do
    if [ ! -e "/new$path" ] || [ ! -e "/host$lab_root$path" ]; then
        mkdir -p "/new$path"
        mount -o bind "/host$path" "/new$path"
    fi
done
# Another system's root also lacks the links through which the virtual environment finds Python.
for pair in $lab_links; do
    chroot /new /run/lab/bin/sh -c '[ -e "$0" ] || { mkdir -p "${0%/*}"; ln -s "$1" "$0"; }' \
        "${pair%:*}" "${pair#*:}"
done
mkdir -p "/new/lib/modules/$(uname -r)"
mount -o bind "/host$lab_modules" "/new/lib/modules/$(uname -r)"

# A guest stands for a physical host: the lab cuts its power, and never resumes a saved one.
detector=/new/usr/bin/systemd-detect-virt
if [ -e $detector ] && [ ! -e $detector.real ]; then
    mv $detector $detector.real
    cat >$detector <<'END'
#!/bin/sh
[ "$1" != --vm ] || { echo none; exit 1; }
exec systemd-detect-virt.real "$@"
END
    chmod 755 $detector
fi

hostname "$lab_name"
echo "$lab_name" >/new/etc/hostname
printf '%s\n' "$lab_hosts" >/new/etc/hosts
ip link set lo up
ip addr add "$lab_address/24" dev eth0
ip link set eth0 up

persist() { # KERNEL_NAME: what survives power cuts
    mkdir -p /new/persist /new/var/lib/mdcluster
    mount -t ext4 "/dev/$1" /new/persist
    mkdir -p /new/persist/state /new/persist/etc
    mount -o bind /new/persist/state /new/var/lib/mdcluster
    # This spares every test the daemon's self-test. test_kernel_fitness.py removes the record.
    printf '{"kernel": "%s", "fault": null}' "$(uname -rv)" >/new/persist/state/self-test.json
    for name in clusterips mdcluster.toml; do
        ln -sf "/persist/etc/$name" "/new/etc/$name"
    done
}
shared() { # KERNEL_NAME DISK: disks.sh puts below a name that a test can make fail
    ln -s "/dev/$1" "/new/dev/disk/lab/$2"
    name=$2
    for pair in $lab_disks; do [ "${pair%%:*}" != "$2" ] || name=${pair#*:}; done
    echo "0 $(cat "/new/sys/block/$1/size") linear /dev/disk/lab/$2 0" >"/new/run/lab/disks/$name"
}
mkdir -p /new/dev/disk/lab /new/run/lab/disks
for disk in /new/sys/block/"$drive"*; do
    serial=$(cat "$disk/serial")
    case $serial in
    lab-persist) persist "${disk##*/}" ;;
    *) shared "${disk##*/}" "$serial" ;;
    esac
done

cat >/new/run/lab/first.sh <<'END'
case $lab_userland in
systemd | installed)
    export -p >/run/lab/environment # systemd gives its services none of it
    rm -f /.dockerenv /run/.containerenv # or it takes the guest for a container
    exec /lib/systemd/systemd --unit=lab.target
    ;;
udev)
    /lib/systemd/systemd-udevd --daemon
    udevadm trigger --type=subsystems --action=add
    udevadm trigger --type=devices --action=add
    udevadm settle --timeout=60
    ;;
bare) export DM_DISABLE_UDEV=1 ;;
esac
. /run/lab/disks.sh
. /run/lab/main.sh
END
mkdir -p /new/run/systemd/system
cat >/new/run/systemd/system/lab.target <<'END'
[Unit]
Requires=basic.target lab.service
After=basic.target
AllowIsolate=yes
END
[ "$lab_userland" != installed ] || echo Wants=multi-user.target >>/new/run/systemd/system/lab.target
cat >/new/run/systemd/system/lab.service <<'END'
[Unit]
Before=network-online.target
[Service]
ExecStartPre=/run/lab/bin/busybox sh -c ". /run/lab/environment; . /run/lab/disks.sh"
ExecStart=/run/lab/bin/busybox sh -c ". /run/lab/environment; . /run/lab/main.sh"
KillMode=process
END
cat >/new/run/lab/disks.sh <<'END'
for table in /run/lab/disks/*; do
    [ ! -e "$table" ] || dmsetup create "${table##*/}" <"$table"
done
# The cache of User-Mode Linux's disks cannot be switched off, so it is declared protected.
# The devices above them were made first, and so still take flushes.
for disk in /dev/disk/lab/*; do
    mode=/sys/block/$(basename "$(readlink "$disk")")/queue/write_cache
    case $mode in */ubd*) echo write through >"$mode" ;; esac
done
END
cat >/new/run/lab/main.sh <<'END'
cd "$lab_checkout"
[ ! -e /dev/hvc0 ] || (
    exec </dev/hvc0 >/dev/hvc0 2>&1
    export PS1="$LAB_GUEST:\w# "
    # A shell takes a second to start, so it is started when the first line comes.
    while read -r first; do /run/lab/bin/busybox setsid -c /bin/bash --norc -i; done
) &
while :; do
    $lab_agent </dev/null
    echo "LAB: the agent has ended"
done
END
export PATH="$lab_path" HOME=/root TERM=linux PYTHONDONTWRITEBYTECODE=1
export LAB_GUEST="$lab_name" lab_agent lab_checkout lab_userland
trap - EXIT
exec /bin/busybox switch_root /new /run/lab/bin/busybox sh /run/lab/first.sh
