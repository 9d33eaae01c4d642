// A library for LD_PRELOAD that slows and moves both clocks of a running process. clock.py writes the offsets.
//
// libfaketime cannot move the monotonic clock of a broker: Rust gives the kernel absolute deadlines for futexes, and these would be
// years away. It also reads its file at each call. Here the offsets are in shared memory, and a sleeper notices a jump.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define SECOND 1000000000LL
#define MILLISECOND 1000000LL
// A sleeper looks at the clock this often.
#define NAP (40 * MILLISECOND)

// In nanoseconds: the time that was skipped, the right wall clock minus the monotonic one, and the error of this machine's wall clock.
static const volatile int64_t *skipped, *epoch, *error;
static int slowdown = 1;
static int (*real_clock_gettime)(clockid_t, struct timespec *);
static int (*real_epoll_wait)(int, struct epoll_event *, int, int);
static long (*real_syscall)(long, ...);

static const volatile int64_t *map(const char *variable) {
    const char *path = getenv(variable);
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    void *offset = mmap(NULL, sizeof(int64_t), PROT_READ, MAP_SHARED, file, 0);
    if (offset == MAP_FAILED) abort();
    close(file);
    return offset;
}

// An allocator can ask for the time before the constructors have run. The process has one thread then.
__attribute__((constructor)) static void prepare(void) {
    if (error) return;
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    real_epoll_wait = dlsym(RTLD_NEXT, "epoll_wait");
    real_syscall = dlsym(RTLD_NEXT, "syscall");
    if (getenv("YEARS_SLOWDOWN")) slowdown = atoi(getenv("YEARS_SLOWDOWN"));
    skipped = map("YEARS_SKIPPED");
    epoch = map("YEARS_EPOCH");
    error = map("YEARS_ERROR");
}

static int64_t nanoseconds(const struct timespec *time) {
    return time->tv_sec > INT64_MAX / SECOND / 2 ? INT64_MAX / 2 : time->tv_sec * SECOND + time->tv_nsec;
}

static struct timespec timespec_of(int64_t time) { return (struct timespec){time / SECOND, time % SECOND}; }

int clock_gettime(clockid_t clock, struct timespec *time) {
    prepare();
    int is_wall = clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE;
    int is_monotonic = clock == CLOCK_MONOTONIC || clock == CLOCK_MONOTONIC_COARSE || clock == CLOCK_BOOTTIME;
    if (!is_wall && !is_monotonic) return real_clock_gettime(clock, time);
    real_clock_gettime(CLOCK_MONOTONIC, time);
    int64_t monotonic = nanoseconds(time) / slowdown + *skipped;
    *time = timespec_of(is_wall ? monotonic + *epoch + *error : monotonic);
    return 0;
}

static int64_t now(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    return nanoseconds(&time);
}

time_t time(time_t *result) {
    time_t seconds = now(CLOCK_REALTIME) / SECOND;
    if (result) *result = seconds;
    return seconds;
}

// Returns the real time for which a sleeper may sleep.
static int64_t nap_until(int64_t deadline) {
    int64_t left = deadline - now(CLOCK_MONOTONIC);
    return left < 0 ? 0 : left < NAP / slowdown ? left * slowdown : NAP;
}

int epoll_wait(int poller, struct epoll_event *events, int count, int timeout_ms) {
    prepare();
    if (timeout_ms <= 0) return real_epoll_wait(poller, events, count, timeout_ms);
    int64_t deadline = now(CLOCK_MONOTONIC) + timeout_ms * MILLISECOND;
    int ready;
    do {
        ready = real_epoll_wait(poller, events, count, (nap_until(deadline) + MILLISECOND - 1) / MILLISECOND);
    } while (ready == 0 && nap_until(deadline) > 0);
    return ready;
}

static long wait_at_futex(long address, long flags, long expected, int64_t deadline) {
    long result;
    do {
        struct timespec nap = timespec_of(nap_until(deadline));
        result = real_syscall(SYS_futex, address, FUTEX_WAIT | flags, expected, &nap);
    } while (result == -1 && errno == ETIMEDOUT && nap_until(deadline) > 0);
    return result;
}

long syscall(long number, ...) {
    long a[6];
    va_list list;
    va_start(list, number);
    for (int i = 0; i < 6; i++) a[i] = va_arg(list, long);
    va_end(list);
    prepare();

    int operation = (int)a[1] & ~FUTEX_PRIVATE_FLAG;
    int is_wait = number == SYS_futex && (operation == FUTEX_WAIT || operation == FUTEX_WAIT_BITSET);
    if (!is_wait || !a[3]) return real_syscall(number, a[0], a[1], a[2], a[3], a[4], a[5]);
    int64_t timeout = nanoseconds((const struct timespec *)a[3]);
    int64_t deadline = operation == FUTEX_WAIT ? now(CLOCK_MONOTONIC) + timeout : timeout;
    return wait_at_futex(a[0], a[1] & FUTEX_PRIVATE_FLAG, a[2], deadline);
}
