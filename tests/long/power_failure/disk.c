// Lets the power fail in a process that loads this library with LD_PRELOAD. The library remembers how to undo each write
// into the data folder until the file is synced. At the chosen moment, it undoes unsynced writes and ends the process.
//
// POWER_FOLDER  the data folder
// POWER_ARMED   the library counts moments only while this file exists
// POWER_MOMENT  "write N": after the Nth write into a database
//               "reuse N": after the Nth write that begins to overwrite an old segment of a database
//               "cold N": before the Nth `fsync` of a cold file, or of its folder
//               "commit N": before the Nth `fsync` in the folder `sled`. With these, a move or a merge becomes current
// POWER_LOSS    "all": all unsynced writes are lost
//               "growth": each file gets its synced length, and keeps its overwritten blocks
//               "pages": half of the unsynced pages are lost
// POWER_NAMES   if it is set, unsynced names are lost too (names.h)

#define _GNU_SOURCE
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "names.h"

enum { PAGE = 4096, SLED_SEGMENT = 512 * 1024, POWER_FAILURE = 99 };

// The content of a range before an unsynced write.
struct undo {
  struct undo *older;
  long number;
  off_t offset;
  size_t length;
  char bytes[];
};

struct file {
  struct file *next;
  ino_t inode;
  int descriptor;
  int is_database;
  off_t synced_length;
  struct undo *newest;
};

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct file *files;
static long writes, moments;

__attribute__((constructor)) static void begin(void) {
  if (getenv("POWER_NAMES")) remember_all_names(getenv("POWER_FOLDER"));
}

// Whether a descriptor belongs to the data folder. `path` gets its path.
static int is_in_data_folder(int descriptor, char path[PATH_MAX]) {
  char link[64];
  snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
  ssize_t length = readlink(link, path, PATH_MAX - 1);
  path[length < 0 ? 0 : length] = 0;
  const char *folder = getenv("POWER_FOLDER");
  return strncmp(path, folder, strlen(folder)) == 0;
}

static off_t length_of(int descriptor) { return lseek(descriptor, 0, SEEK_END); }

// Returns the record of a file in the data folder, or NULL for any other descriptor. The caller holds the lock.
static struct file *find(int descriptor) {
  struct stat status;
  if (fstat(descriptor, &status) != 0 || !S_ISREG(status.st_mode)) return NULL;
  for (struct file *file = files; file; file = file->next) {
    if (file->inode == status.st_ino) return file;
  }
  char link[64], path[PATH_MAX];
  if (!is_in_data_folder(descriptor, path)) return NULL;
  snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
  struct file *file = malloc(sizeof *file);
  int is_database = strcmp(strrchr(path, '/'), "/db") == 0;
  *file = (struct file){files, status.st_ino, open(link, O_RDWR), is_database, status.st_size, NULL};
  return files = file;
}

static void restore(const struct file *file, const struct undo *undo, int keeps_half) {
  for (size_t done = 0; done < undo->length;) {
    off_t offset = undo->offset + (off_t)done;
    size_t length = PAGE - (size_t)(offset % PAGE);
    if (length > undo->length - done) length = undo->length - done;
    // All writes into one page share their fate.
    unsigned long random = ((unsigned long)(offset / PAGE) + (unsigned long)writes) * 0x9e3779b97f4a7c15UL;
    if (!keeps_half || random >> 63) syscall(SYS_pwrite64, file->descriptor, undo->bytes + done, length, offset);
    done += length;
  }
}

static void fail(void) {
  const char *loss = getenv("POWER_LOSS");
  int keeps_half = strcmp(loss, "pages") == 0, keeps_blocks = strcmp(loss, "growth") == 0;
  for (struct file *file = files; file; file = file->next) {
    for (struct undo *undo = file->newest; undo && !keeps_blocks; undo = undo->older) restore(file, undo, keeps_half);
    int has_grown = file->newest && length_of(file->descriptor) > file->synced_length;
    if (has_grown && !keeps_half && ftruncate(file->descriptor, file->synced_length) != 0) abort();
  }
  if (getenv("POWER_NAMES")) build_durable_folder(strcmp(loss, "all") == 0 ? 0 : (unsigned)writes);
  _exit(POWER_FAILURE);
}

// Counts an event, and lets the power fail if it is the chosen moment. The caller holds the lock.
static void pass_moment(const char *kind) {
  const char *moment = getenv("POWER_MOMENT");
  if (strncmp(moment, kind, strlen(kind)) != 0 || access(getenv("POWER_ARMED"), F_OK) != 0) return;
  if (++moments >= atol(moment + strlen(kind))) fail();
}

// A negative offset stands for the position of the descriptor.
static ssize_t record_and_write(int descriptor, const void *bytes, size_t length, off_t offset) {
  pthread_mutex_lock(&lock);
  struct file *file = find(descriptor);
  if (file) {
    struct undo *undo = calloc(1, sizeof *undo + length);
    *undo = (struct undo){file->newest, ++writes, offset < 0 ? lseek(descriptor, 0, SEEK_CUR) : offset, length};
    if (pread(file->descriptor, undo->bytes, length, undo->offset) < 0) abort();
    file->newest = undo;
  } else {
    pthread_mutex_unlock(&lock);
  }
  int is_reuse = file && offset % SLED_SEGMENT == 0 && offset + SLED_SEGMENT <= file->synced_length;
  ssize_t written = offset < 0 ? syscall(SYS_write, descriptor, bytes, length)
                               : syscall(SYS_pwrite64, descriptor, bytes, length, offset);
  if (!file) return written;
  if (file->is_database) pass_moment("write");
  if (file->is_database && is_reuse) pass_moment("reuse");
  pthread_mutex_unlock(&lock);
  return written;
}

// A sync makes the writes durable that have ended before it began.
static int sync_and_forget(long call, int descriptor) {
  pthread_mutex_lock(&lock);
  char path[PATH_MAX];
  if (is_in_data_folder(descriptor, path)) {
    const char *name = path + strlen(getenv("POWER_FOLDER"));
    if (call == SYS_fsync && strncmp(name, "/cold", 5) == 0) pass_moment("cold");
    if (call == SYS_fsync && strncmp(name, "/sled", 5) == 0) pass_moment("commit");
    if (getenv("POWER_NAMES")) remember_names(descriptor);
  }
  struct file *file = find(descriptor);
  long durable = writes;
  off_t length = file ? length_of(file->descriptor) : 0;
  pthread_mutex_unlock(&lock);
  int result = (int)syscall(call, descriptor);
  if (!file) return result;
  pthread_mutex_lock(&lock);
  // sled also shortens its file.
  if (length > file->synced_length || length == length_of(file->descriptor)) file->synced_length = length;
  struct undo **link = &file->newest;
  while (*link && (*link)->number > durable) link = &(*link)->older;
  for (struct undo *undo = *link, *older; undo; undo = older) {
    older = undo->older;
    free(undo);
  }
  *link = NULL;
  pthread_mutex_unlock(&lock);
  return result;
}

ssize_t write(int descriptor, const void *bytes, size_t length) {
  return record_and_write(descriptor, bytes, length, -1);
}

ssize_t pwrite64(int descriptor, const void *bytes, size_t length, off_t offset) {
  return record_and_write(descriptor, bytes, length, offset);
}

int fsync(int descriptor) { return sync_and_forget(SYS_fsync, descriptor); }

int fdatasync(int descriptor) { return sync_and_forget(SYS_fdatasync, descriptor); }
