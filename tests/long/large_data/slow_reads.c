// Makes each read of the database take 10 ms, so that a small database starts like a large one.

#define _GNU_SOURCE
#include <sys/syscall.h>
#include <unistd.h>

ssize_t pread64(int file, void *into, size_t length, off64_t offset) {
    usleep(10000);
    return syscall(SYS_pread64, file, into, length, offset);
}
