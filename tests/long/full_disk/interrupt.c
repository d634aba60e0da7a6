// Kills or pauses a node that loads this library with LD_PRELOAD, while it installs a snapshot of at least 1 MiB.
//
// An installation opens the received file for reading, syncs it, records that it has begun, and then reads the rows.
// KILL_AT_PERCENT says how much of the file it may read. With PAUSE_FILE instead, the first installation creates this
// file, and waits until it is deleted.

#define _GNU_SOURCE
#include <fcntl.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

// The file of the running installation, or 0.
static _Atomic ino_t snapshot;

int fsync(int descriptor) {
  struct stat file;
  int is_read_only = (fcntl(descriptor, F_GETFL) & O_ACCMODE) == O_RDONLY;
  if (is_read_only && fstat(descriptor, &file) == 0 && S_ISREG(file.st_mode) && file.st_size >= 1 << 20) {
    snapshot = file.st_ino;
  }
  return (int)syscall(SYS_fsync, descriptor);
}

static void pause_once(const char *path) {
  static _Atomic int calls;
  if (calls++ > 0) return;
  close(creat(path, 0600));
  while (access(path, F_OK) == 0) usleep(10000);
}

ssize_t read(int descriptor, void *bytes, size_t length) {
  struct stat file;
  if (snapshot && fstat(descriptor, &file) == 0 && S_ISREG(file.st_mode) && file.st_ino == snapshot) {
    off_t end = lseek(descriptor, 0, SEEK_CUR) + (off_t)length;
    const char *pause_file = getenv("PAUSE_FILE");
    if (pause_file) {
      pause_once(pause_file);
    } else if (end > file.st_size / 100 * atol(getenv("KILL_AT_PERCENT"))) {
      kill(getpid(), SIGKILL);
    }
  }
  return syscall(SYS_read, descriptor, bytes, length);
}
