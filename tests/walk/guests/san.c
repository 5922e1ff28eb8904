/* A storage box with faults, preloaded into User-Mode Linux or QEMU. san.py describes it.
   UML's disk thread has one page of stack, so this code makes only plain system calls. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#define LUN_BYTES (512L << 20)
#define MARK "<a bad sector>"
#define MARK_BYTES (sizeof MARK - 1)

static struct stat box;
static int luns, paths, is_uml;
static long medium_error_thread;

__attribute__((constructor)) static void start(void) {
  luns = open(getenv("SAN_LUNS"), O_PATH | O_CLOEXEC);
  paths = open(getenv("SAN_PATHS"), O_PATH | O_CLOEXEC);
  is_uml = !strcmp(getenv("SAN_MACHINE"), "uml");
  fstatat(luns, "box", &box, 0);
}

static int is_lun(int fd, off64_t at) {
  struct stat file;
  return at >= LUN_BYTES && !fstat(fd, &file) && file.st_ino == box.st_ino &&
         file.st_dev == box.st_dev;
}

/* QEMU's SCSI disk reports ENODATA as a medium error. UML needs the help of write(). */
static int fail(int is_medium) {
  if (is_medium && is_uml) medium_error_thread = syscall(SYS_gettid);
  errno = is_medium ? ENODATA : EIO;
  return -1;
}

static int open_lun(off64_t at, int writes) {
  struct stat file;
  char name[3] = {'a' + at / LUN_BYTES};
  if (!faccessat(paths, name, F_OK, 0) || fstatat(luns, name, &file, 0) || file.st_nlink < 2 ||
      file.st_size % (1 << 20))
    return fail(0);
  char end[3] = {name[0], '<'};
  if (writes && !fstatat(luns, end, &file, 0) && at % LUN_BYTES >= file.st_size) writes = 0;
  for (const char *kind = "?!"; writes && (name[1] = *kind); kind++)
    if (!fstatat(luns, name, &file, 0) && at % LUN_BYTES >= file.st_size) return fail(*kind == '?');
  char clone[3] = {name[0], '='};
  int fd = openat(paths, clone, O_RDWR | O_CLOEXEC);
  return fd >= 0 ? fd : openat(luns, name, O_RDWR | O_CLOEXEC);
}

ssize_t preadv64(int fd, const struct iovec *parts, int count, off64_t at) {
  if (!is_lun(fd, at)) return syscall(SYS_preadv, fd, parts, count, at, 0);
  if ((fd = open_lun(at, 0)) < 0) return -1;
  ssize_t done = syscall(SYS_preadv, fd, parts, count, at % LUN_BYTES, 0);
  close(fd);
  for (; count--; parts++)
    for (char *p = parts->iov_base; p + 512 <= (char *)parts->iov_base + parts->iov_len; p += 512)
      if (!memcmp(p, MARK, MARK_BYTES)) {
        int is_medium = p[MARK_BYTES] == '?';
        for (count++; count--; parts++) memset(parts->iov_base, 0xee, parts->iov_len);
        return fail(is_medium);
      }
  return done;
}

ssize_t pwritev64(int fd, const struct iovec *parts, int count, off64_t at) {
  if (!is_lun(fd, at)) return syscall(SYS_pwritev, fd, parts, count, at, 0);
  if ((fd = open_lun(at, 1)) < 0) return -1;
  ssize_t done = syscall(SYS_pwritev, fd, parts, count, at % LUN_BYTES, 0);
  close(fd);
  return done;
}

int fallocate64(int fd, int mode, off64_t at, off64_t size) {
  if (!is_lun(fd, at)) return syscall(SYS_fallocate, fd, mode, at, size);
  if ((fd = open_lun(at, 1)) < 0) return -1;
  int done =
      syscall(SYS_fallocate, fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, at % LUN_BYTES, size);
  close(fd);
  return done;
}

ssize_t pread64(int fd, void *buffer, size_t size, off64_t at) {
  return preadv64(fd, &(struct iovec){buffer, size}, 1, at);
}

ssize_t pwrite64(int fd, const void *buffer, size_t size, off64_t at) {
  return pwritev64(fd, &(struct iovec){(void *)buffer, size}, 1, at);
}

/* UML's disk thread hands back pointers to struct io_thread_req, whose twelfth int is the status
   in Linux 6.1. BLK_STS_IOERR (10) becomes BLK_STS_MEDIUM (7). */
ssize_t write(int fd, const void *buffer, size_t size) {
  if (medium_error_thread && medium_error_thread == syscall(SYS_gettid)) {
    for (int *const *request = buffer; (char *)request < (char *)buffer + size; request++)
      if ((*request)[11] == 10) (*request)[11] = 7;
    medium_error_thread = 0;
  }
  return syscall(SYS_write, fd, buffer, size);
}
