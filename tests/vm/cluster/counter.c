/* The counter of a nested Linux guest, with the reports of counter.s.
 *
 * Twice a second, it writes the next number durably to each disk that begins with "LABEL name",
 * and then reports that to its host by UDP. It also finds disks that are plugged in later.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

enum { DISKS = 4, BLOCK = 4096, NUMBER_OFFSET = 512, PERIOD_US = 500000 };

static char block[BLOCK] __attribute__((aligned(BLOCK)));
static unsigned *const stored = (unsigned *)(block + NUMBER_OFFSET);
static struct { int is_known; unsigned number; } disks[DISKS];
static struct sockaddr_in host = {AF_INET};
static int udp;

static void report(const char *label, char kind, unsigned number) {
    char line[64];
    int size = snprintf(line, sizeof line, "counter %s %c%08x\n", label, kind, number);
    sendto(udp, line, size, 0, (struct sockaddr *)&host, sizeof host);
}

static void count(int index, int fd) {
    char label[32];
    if (pread(fd, block, BLOCK, 0) != BLOCK || sscanf(block, "LABEL %31s", label) != 1)
        return;
    if (!disks[index].is_known) {
        disks[index].is_known = 1;
        disks[index].number = *stored;
        report(label, 'S', *stored);
    }
    if (*stored != disks[index].number)
        report(label, 'X', *stored);
    *stored = disks[index].number + 1;
    if (pwrite(fd, block, BLOCK, 0) == BLOCK)
        report(label, 'W', ++disks[index].number);
}

int main(int argc, char **argv) {
    if (argc != 3 || !inet_aton(argv[1], &host.sin_addr))
        return 2;
    host.sin_port = htons(atoi(argv[2]));
    udp = socket(AF_INET, SOCK_DGRAM, 0);
    for (;; usleep(PERIOD_US)) {
        for (int index = 0; index < DISKS; index++) {
            char path[] = "/dev/vda";
            path[sizeof path - 2] += index;
            int fd = open(path, O_RDWR | O_DIRECT | O_DSYNC);
            if (fd >= 0) {
                count(index, fd);
                close(fd);
            }
        }
    }
}
