// A library for LD_PRELOAD with which a test sets the wall clock and the speed of the disk of a running process.
//
// The file in MACHINE_FILE has three numbers of 64 bits: the offset of the clock in seconds, the time of a sync in
// milliseconds, and whether the reads of the store wait.

#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int64_t defaults[3];
static volatile int64_t *settings = defaults;

__attribute__((constructor)) static void map_settings(void) {
    int file = open(getenv("MACHINE_FILE"), O_RDONLY);
    void *mapped = mmap(NULL, sizeof defaults, PROT_READ, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) abort();
    settings = mapped;
    close(file);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += settings[0];
    return result;
}

static int sync_slowly(long call, int descriptor) {
    if (settings[1] > 0) usleep(settings[1] * 1000);
    return syscall(call, descriptor);
}

int fsync(int descriptor) { return sync_slowly(SYS_fsync, descriptor); }

int fdatasync(int descriptor) { return sync_slowly(SYS_fdatasync, descriptor); }

ssize_t pread64(int descriptor, void *into, size_t length, off64_t offset) {
    while (settings[2]) usleep(10000);
    return syscall(SYS_pread64, descriptor, into, length, offset);
}
