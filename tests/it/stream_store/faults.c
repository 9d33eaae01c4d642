// Faults for a broker, loaded with LD_PRELOAD. Files in the directory FAULTS_DIR switch them on:
//   stall   fdatasync waits while this file exists, and creates the file "stalled"
//   fail    fdatasync fails
//   clock   a symbolic link; its target is the number of seconds that the wall clock is ahead
//   written if this file exists, each pwrite and writev to a file is appended to it, so that it also has bytes that were overwritten later
//   counts  if this file exists, it gets 8 bytes for each of these writes, its length, and for each sync, a zero
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

static int directory = -1;

__attribute__((constructor)) static void start(void) { directory = open(getenv("FAULTS_DIR"), O_RDONLY | O_CLOEXEC); }

static void append(const char *name, const void *bytes, size_t length) {
    int saved = errno, file = openat(directory, name, O_WRONLY | O_APPEND);
    if (file >= 0 && (write(file, bytes, length) != (ssize_t)length || close(file) != 0)) abort();
    errno = saved;
}

static void count(uint64_t length) { append("counts", &length, sizeof length); }

int fsync(int file) {
    count(0);
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    count(0);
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
    append("written", bytes, length);
    if (length > 0) count(length);
    return syscall(SYS_pwrite64, file, bytes, length, offset);
}

ssize_t writev(int file, const struct iovec *parts, int part_count) {
    struct stat status;
    int is_file = fstat(file, &status) == 0 && S_ISREG(status.st_mode);
    if (is_file && faccessat(directory, "written", F_OK, 0) == 0)
        for (int part = 0; part < part_count; part++) append("written", parts[part].iov_base, parts[part].iov_len);
    ssize_t length = syscall(SYS_writev, file, parts, part_count);
    if (is_file && length > 0) count(length);
    return length;
}
