/* Spares a program in User-Mode Linux the system calls that cost a real host almost nothing.
 *
 * The guest has no real vDSO, so half of a daemon's calls would ask for the time or its process ID.
 * Between two real readings, this library advances each clock by the CPU's time-stamp counter.
 */
#define _GNU_SOURCE
#include <pthread.h>
#include <stdatomic.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
#include <x86intrin.h>

#define SECOND_NS 1000000000LL
#define VALID_TICKS 250000000LL /* A reading lasts for about 100 ms. */
#define PRECISE_TICKS 500000LL /* A reading that took longer was interrupted. */

static _Atomic long long offset_ns[CLOCK_BOOTTIME + 1], valid_until_ticks[CLOCK_BOOTTIME + 1];
static _Atomic long long returned_ns[CLOCK_BOOTTIME + 1];
static _Atomic double tick_ns;
static pid_t pid;

static void calibrate(long long ns, long long ticks)
{
	static _Thread_local long long first_ns, first_ticks;
	double unknown = 0;

	if (!first_ticks)
		first_ns = ns, first_ticks = ticks;
	else if (ns - first_ns > SECOND_NS)
		atomic_compare_exchange_strong(&tick_ns, &unknown,
					       (double)(ns - first_ns) / (ticks - first_ticks));
}

static long long read_clock(clockid_t id)
{
	struct timespec time;
	long long before = __rdtsc();

	if (before < valid_until_ticks[id])
		return offset_ns[id] + (long long)(before * tick_ns);
	syscall(SYS_clock_gettime, id, &time);
	long long ticks = __rdtsc(), ns = time.tv_sec * SECOND_NS + time.tv_nsec;
	if (ticks - before > PRECISE_TICKS)
		return ns;
	if (tick_ns) {
		offset_ns[id] = ns - (long long)(ticks * tick_ns);
		valid_until_ticks[id] = ticks + VALID_TICKS;
	} else if (id == CLOCK_MONOTONIC) {
		calibrate(ns, ticks);
	}
	return ns;
}

int clock_gettime(clockid_t id, struct timespec *time)
{
	if (id != CLOCK_MONOTONIC && id != CLOCK_MONOTONIC_RAW && id != CLOCK_BOOTTIME)
		return syscall(SYS_clock_gettime, id, time);
	long long ns = read_clock(id), last = returned_ns[id];
	while (ns > last && !atomic_compare_exchange_weak(&returned_ns[id], &last, ns))
		;
	ns = ns > last ? ns : last; /* No thread may see the clock go back. */
	*time = (struct timespec){ ns / SECOND_NS, ns % SECOND_NS };
	return 0;
}

static void read_pid(void)
{
	pid = syscall(SYS_getpid);
}

__attribute__((constructor)) static void start(void)
{
	read_pid();
	pthread_atfork(NULL, NULL, read_pid);
}

pid_t getpid(void)
{
	return pid ? pid : syscall(SYS_getpid);
}
