// Makes each wait for a file lock endless. A node waits for one when it closes a database.

#define _GNU_SOURCE
#include <sys/file.h>
#include <sys/syscall.h>
#include <unistd.h>

int flock(int file, int operation) {
    while (operation == LOCK_EX) {
        pause();
    }
    return syscall(SYS_flock, file, operation);
}
