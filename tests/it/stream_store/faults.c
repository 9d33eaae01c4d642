// Faults for a broker, loaded with LD_PRELOAD. Files in the directory FAULTS_DIR switch them on:
//   stall   fdatasync waits while this file exists, and creates the file "stalled"
//   fail    fdatasync fails
//   clock   a symbolic link; its target is the number of seconds that the wall clock is ahead
//   written if this file exists, each pwrite is appended to it, so that it also has bytes that were overwritten later
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int directory = -1;

__attribute__((constructor)) static void start(void) { directory = open(getenv("FAULTS_DIR"), O_RDONLY | O_CLOEXEC); }

int fdatasync(int file) {
    while (faccessat(directory, "stall", F_OK, 0) == 0) {
        close(openat(directory, "stalled", O_WRONLY | O_CREAT, 0600));
        usleep(10000);
    }
    if (faccessat(directory, "fail", F_OK, 0) == 0) {
        errno = EIO;
        return -1;
    }
    return syscall(SYS_fdatasync, file);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    char ahead[32] = {0};
    int result = syscall(SYS_clock_gettime, clock, time), saved = errno;
    if (clock == CLOCK_REALTIME && readlinkat(directory, "clock", ahead, sizeof ahead - 1) > 0) time->tv_sec += atol(ahead);
    errno = saved;
    return result;
}

ssize_t pwrite64(int file, const void *bytes, size_t length, off64_t offset) {
    int copy = openat(directory, "written", O_WRONLY | O_APPEND);
    if (copy >= 0 && (write(copy, bytes, length) != (ssize_t)length || close(copy) != 0)) abort();
    return syscall(SYS_pwrite64, file, bytes, length, offset);
}
