/* Lets User-Mode Linux 6.1 run on a CPU whose register state is larger than it knows, as with AMX.
 *
 * It restores a process's registers from a buffer of fixed size, but the host accepts only a whole
 * XSAVE area. This library pads the buffer. The rest is the state of features that no guest enables.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <string.h>
#include <sys/uio.h>

enum { SETREGSET = 0x4205 }; /* <sys/ptrace.h> declares another prototype. */

static long (*real_ptrace)(int, int, void *, void *);
static char area[64 * 1024]; /* Only one thread traces, and its stacks are small. */

__attribute__((constructor)) static void find_ptrace(void)
{
	real_ptrace = dlsym(RTLD_NEXT, "ptrace");
}

long ptrace(int request, int pid, void *address, void *data)
{
	struct iovec *given = data, padded = { area, sizeof(area) }; /* The host ignores the excess. */

	if (request != SETREGSET || (long)address != NT_X86_XSTATE || given->iov_len > sizeof(area))
		return real_ptrace(request, pid, address, data);
	memcpy(area, given->iov_base, given->iov_len);
	return real_ptrace(request, pid, address, &padded);
}
