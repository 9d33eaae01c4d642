/* Makes each sync of a process take 10 ms longer, as on a spinning disk. run/bench/mqtt.sh loads it with LD_PRELOAD. */
#include <sys/syscall.h>
#include <unistd.h>

static int slowly(long call, int file) {
    usleep(10000);
    return (int)syscall(call, file);
}

int fsync(int file) { return slowly(SYS_fsync, file); }

int fdatasync(int file) { return slowly(SYS_fdatasync, file); }
