// A model of a network disk, for LD_PRELOAD. The file $DISK_MODEL has three numbers: the latency of a sync in milliseconds,
// the operations per second, and the megabytes per second. It may change at any time.
//
// A sync sends the file's written bytes through a queue that all files share, and then waits for the latency. The real
// sync is left out, so that the nodes of one machine do not wait for each other.
//
// A read sends its blocks through the same queue, and waits for a millisecond, unless they are in a model of the page
// cache. This cache has 256 MiB, gets each block that is read or written, and is empty when the process starts.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <math.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { FILES = 65536, OPERATION_BYTES = 256 << 10, BATCH_BYTES = 4 << 20 };
// A block includes what the kernel would read ahead.
enum { BLOCK_BYTES = 64 << 10, CACHED_BLOCKS = 4096 };
static const double READ_SECONDS = 0.001;
static const double MODEL_LIFETIME = 0.1;
// An idle disk saves this much time for a burst.
static const double SAVED_SECONDS = 0.05;

static _Atomic long unsynced_bytes[FILES];
// For each descriptor: 0 before its first use, -1 for a socket or anything else that is not on the disk.
static _Atomic long inodes[FILES];
// Each block has one possible place, and replaces the block that was there.
static _Atomic unsigned long cache[CACHED_BLOCKS];
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static double latency, operations, megabytes;
static double model_read_at, queue_empty_at;

static double now(void) {
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return time.tv_sec + time.tv_nsec / 1e9;
}

static void sleep_until(double end) {
  for (double left = end - now(); left > 0; left = end - now()) {
    usleep(fmin(left, 0.5) * 1e6);
  }
}

static void read_model(void) {
  FILE *file = fopen(getenv("DISK_MODEL"), "r");
  if (!file || fscanf(file, "%lf %lf %lf", &latency, &operations, &megabytes) != 3) {
    abort();
  }
  fclose(file);
  model_read_at = now();
}

// Returns when these bytes will have passed the queue.
static double enqueue(long bytes) {
  pthread_mutex_lock(&lock);
  if (now() > model_read_at + MODEL_LIFETIME) {
    read_model();
  }
  double seconds = fmax((1 + bytes / OPERATION_BYTES) / operations, bytes / (megabytes * 1e6));
  double end = fmax(queue_empty_at, now() - SAVED_SECONDS) + seconds;
  queue_empty_at = end;
  pthread_mutex_unlock(&lock);
  return end;
}

static _Atomic long *unsynced(int file) { return &unsynced_bytes[(unsigned)file % FILES]; }

static _Atomic long *inode(int file) { return &inodes[(unsigned)file % FILES]; }

static int is_on_disk(int file) {
  struct stat found, model;
  if (*inode(file) == 0 && fstat(file, &found) == 0 && stat(getenv("DISK_MODEL"), &model) == 0) {
    *inode(file) = S_ISREG(found.st_mode) && found.st_dev == model.st_dev ? (long)found.st_ino : -1;
  }
  return *inode(file) > 0;
}

// Puts the blocks of a range into the cache. Returns the size of those that were missing.
static long cache_blocks(int file, long offset, long bytes) {
  long missing = 0;
  for (long block = offset / BLOCK_BYTES; block * BLOCK_BYTES < offset + bytes; block++) {
    unsigned long name = *inode(file) * 0x9e3779b97f4a7c15UL + block;
    missing += atomic_exchange(&cache[name % CACHED_BLOCKS], name) != name;
  }
  return missing * BLOCK_BYTES;
}

// The offset -1 stands for the range that ends at the position of the file.
static long use_cache(int file, long offset, long bytes) {
  if (bytes <= 0 || !is_on_disk(file)) {
    return 0;
  }
  return cache_blocks(file, offset >= 0 ? offset : lseek(file, 0, SEEK_CUR) - bytes, bytes);
}

static ssize_t after_read(int file, long offset, ssize_t bytes) {
  long missing = use_cache(file, offset, bytes);
  if (missing > 0) {
    sleep_until(enqueue(missing));
    sleep_until(now() + READ_SECONDS);
  }
  return bytes;
}

static ssize_t after_write(int file, long offset, ssize_t bytes) {
  *unsynced(file) += bytes > 0 ? bytes : 0;
  use_cache(file, offset, bytes);
  return bytes;
}

int fdatasync(int file) {
  long bytes = atomic_exchange(unsynced(file), 0);
  // Other syncs can get between the batches of a large one.
  for (; bytes > BATCH_BYTES; bytes -= BATCH_BYTES) {
    sleep_until(enqueue(BATCH_BYTES));
  }
  sleep_until(enqueue(bytes));
  sleep_until(now() + latency / 1e3);
  return 0;
}

int fsync(int file) { return fdatasync(file); }

ssize_t read(int file, void *data, size_t bytes) { return after_read(file, -1, syscall(SYS_read, file, data, bytes)); }

ssize_t pread64(int file, void *data, size_t bytes, off64_t offset) {
  return after_read(file, offset, syscall(SYS_pread64, file, data, bytes, offset));
}

ssize_t write(int file, const void *data, size_t bytes) {
  return after_write(file, -1, syscall(SYS_write, file, data, bytes));
}

ssize_t pwrite64(int file, const void *data, size_t bytes, off64_t offset) {
  return after_write(file, offset, syscall(SYS_pwrite64, file, data, bytes, offset));
}

int close(int file) {
  *unsynced(file) = 0;
  *inode(file) = 0;
  return syscall(SYS_close, file);
}

// Connections come from $SOURCE_ADDRESS, so that link.go knows which node has opened them.
int connect(int file, const struct sockaddr *to, socklen_t size) {
  if (to->sa_family == AF_INET) {
    struct sockaddr_in from = {.sin_family = AF_INET, .sin_addr.s_addr = inet_addr(getenv("SOURCE_ADDRESS"))};
    bind(file, (struct sockaddr *)&from, sizeof from);
  }
  return syscall(SYS_connect, file, to, size);
}
