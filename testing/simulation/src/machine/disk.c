/* Disks that keep only what was synced.

   Files are real ones, and no sync is a real one. What was written to a host's files since their last sync is noted here, old bytes and
   new, so that a copy can be made of what a power failure leaves: some of these writes, and some only in part. Names of files are durable
   at once. */
#include "machine.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/types.h>
#include <sys/uio.h>
#include <unistd.h>

void stir(void);

/* A write or a change of length that no sync covers. */
struct change {
  struct change *before;
  uint64_t number;
  ino_t file;
  off_t at, size_before, size_after;
  size_t old_length, new_length;
  /* The system takes it for written after a sync that failed or lied once. */
  int given_up;
  /* The old ones, then the new ones. */
  char bytes[];
};

enum { SECTOR = 512 };

static struct change *newest;
static uint64_t numbers;

/* Whether what is written here can be lost. */
static int can_be_lost(int fd, struct stat *file) {
  const struct host *host = here();
  return begun() && (!host || host->has_disk) && fstat(fd, file) == 0 && S_ISREG(file->st_mode) && file->st_nlink > 0;
}

/* RocksDB's own threads do much of a database's work, and are on no host whose disk is slow, fails or runs full: so that is so for other files
   only. */
static int is_of_database(int fd) {
  char link[64], path[4096];
  snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
  ssize_t length = readlink(link, path, sizeof path - 1);
  if (length < 0) return 0;
  path[length] = 0;
  return strstr(path, "/db/") != NULL;
}

/* There is no room for what is to be written. */
static int is_full(int fd) {
  const struct host *host = here();
  struct stat file;
  if (!host || host->room != FULL || !can_be_lost(fd, &file) || is_of_database(fd)) return 0;
  errno = ENOSPC;
  return 1;
}

static struct change *note_change(int fd, const struct stat *file, off_t at, size_t length, off_t size_after) {
  size_t old_length = at < file->st_size ? (size_t)(file->st_size - at) : 0;
  if (length && old_length > length) old_length = length;
  struct change *change = calloc(1, sizeof *change + old_length + length);
  if (!change) abort();
  *change = (struct change){.file = file->st_ino, .at = at, .size_before = file->st_size, .size_after = size_after};
  change->old_length = old_length;
  change->new_length = length;
  if (old_length && pread(fd, change->bytes, old_length, at) < 0) change->old_length = 0;
  change->number = ++numbers;
  change->before = newest;
  newest = change;
  return change;
}

/* Notes what is about to be written. */
static void about_to_write(int fd, const struct iovec *parts, int count, off_t at) {
  struct stat file;
  size_t length = 0;
  if (!can_be_lost(fd, &file)) return;
  if (at < 0) at = lseek(fd, 0, SEEK_CUR);
  for (int i = 0; i < count; i++) length += parts[i].iov_len;
  if (length == 0) return;
  off_t end = at + (off_t)length;
  struct change *change = note_change(fd, &file, at, length, end > file.st_size ? end : file.st_size);
  char *to = change->bytes + change->old_length;
  for (int i = 0; i < count; i++) {
    memcpy(to, parts[i].iov_base, parts[i].iov_len);
    to += parts[i].iov_len;
  }
}

ssize_t write(int fd, const void *bytes, size_t count) {
  struct iovec part = {.iov_base = (void *)bytes, .iov_len = count};
  if (here()) stir();
  if (is_full(fd)) return -1;
  about_to_write(fd, &part, 1, -1);
  return REAL(write)(fd, bytes, count);
}

ssize_t writev(int fd, const struct iovec *parts, int count) {
  if (is_full(fd)) return -1;
  about_to_write(fd, parts, count, -1);
  return REAL(writev)(fd, parts, count);
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t at) {
  struct iovec part = {.iov_base = (void *)bytes, .iov_len = count};
  if (is_full(fd)) return -1;
  about_to_write(fd, &part, 1, at);
  return REAL(pwrite64)(fd, bytes, count, at);
}

ssize_t pwrite(int fd, const void *bytes, size_t count, off_t at) { return pwrite64(fd, bytes, count, at); }

int ftruncate64(int fd, off64_t length) {
  struct stat file;
  if (can_be_lost(fd, &file)) note_change(fd, &file, length, 0, length);
  return REAL(ftruncate64)(fd, length);
}

int ftruncate(int fd, off_t length) { return ftruncate64(fd, length); }

static int sync_file(int fd) {
  struct stat file;
  struct host *host = here();
  if (!can_be_lost(fd, &file)) return 0;
  uint64_t covered = numbers;
  int fails = 0, drops = 0;
  if (host && !is_of_database(fd)) {
    if (host->sync_takes) rest(host->sync_takes / 2 + (int64_t)drawn((uint64_t)host->sync_takes));
    if (host->ends_at_sync && --host->ends_at_sync == 0) end_here();
    if (host->syncs == LIES) return 0;
    fails = host->syncs == FAILS;
    drops = host->syncs != SOUND;
    if (host->syncs == LIES_ONCE) host->syncs = SOUND;
  }
  for (struct change **at = &newest; *at;) {
    struct change *change = *at;
    if (change->file != file.st_ino || change->number > covered || change->given_up) {
      at = &change->before;
    } else if (drops) {
      change->given_up = 1;
    } else {
      *at = change->before;
      free(change);
    }
  }
  if (fails) errno = EIO;
  return fails ? -1 : 0;
}

int fsync(int fd) { return begun() ? sync_file(fd) : REAL(fsync)(fd); }
int fdatasync(int fd) { return begun() ? sync_file(fd) : REAL(fdatasync)(fd); }

/* A file loses its name. If it was the last one, the system may give the file's number to another. */
static void forget(int folder, const char *path) {
  struct stat file;
  if (!begun() || fstatat(folder, path, &file, AT_SYMLINK_NOFOLLOW) != 0 || !S_ISREG(file.st_mode) || file.st_nlink > 1) return;
  for (struct change **at = &newest; *at;) {
    struct change *change = *at;
    if (change->file != file.st_ino) {
      at = &change->before;
      continue;
    }
    *at = change->before;
    free(change);
  }
}

int unlink(const char *path) {
  forget(AT_FDCWD, path);
  return REAL(unlink)(path);
}

int unlinkat(int folder, const char *path, int flags) {
  forget(folder, path);
  return REAL(unlinkat)(folder, path, flags);
}

int rename(const char *from, const char *to) {
  forget(AT_FDCWD, to);
  return REAL(rename)(from, to);
}

/* SplitMix64. */
static uint64_t mixed(uint64_t z) {
  z += 0x9e3779b97f4a7c15;
  z = (z ^ (z >> 30)) * 0xbf58476d1ce4e5b9;
  z = (z ^ (z >> 27)) * 0x94d049bb133111eb;
  return z ^ (z >> 31);
}

static void put(int copy, const struct change *change, off_t from, off_t to) {
  const char *bytes = change->bytes + change->old_length + (from - change->at);
  if (to > from && REAL(pwrite64)(copy, bytes, (size_t)(to - from), from) < 0) abort();
}

/* Makes `copy` what a power failure leaves of the file with this number: what was synced, and some of what was written since.

   `luck` decides: what becomes of a sector is the same for all writes that touch it. */
void machine_lose_unsynced(uint64_t file, int32_t copy, uint64_t luck) {
  uint64_t count = 0;
  struct change *oldest_first = NULL;
  for (struct change **at = &newest; *at;) {
    struct change *change = *at;
    if (change->file != file) {
      at = &change->before;
      continue;
    }
    /* Undone from the newest to the oldest. */
    if (change->old_length && REAL(pwrite64)(copy, change->bytes, change->old_length, change->at) < 0) abort();
    if (REAL(ftruncate64)(copy, change->size_before) < 0) abort();
    *at = change->before;
    change->before = oldest_first;
    oldest_first = change;
    count++;
  }
  if (!count) return;
  /* Most often a disk writes in the order of the writes, and the last one that it comes to only in part. Else every sector stands at a
     moment of its own, and so does the length of the file. */
  int in_order = mixed(luck) % 3 != 0;
  uint64_t reached = mixed(luck ^ 1) % (count + 1), number = 0;
  off_t size = oldest_first->size_before;
  while (oldest_first) {
    struct change *change = oldest_first;
    off_t end = change->at + (off_t)change->new_length;
    if (number < reached) {
      size = change->size_after;
      if (!change->new_length && REAL(ftruncate64)(copy, size) < 0) abort();
    }
    if (in_order && number < reached) put(copy, change, change->at, end);
    if (in_order && number == reached && change->new_length) {
      off_t torn = change->at + (off_t)(mixed(luck ^ 2) % change->new_length);
      put(copy, change, change->at, torn);
      if (torn > size) size = torn;
    }
    for (off_t from = change->at; !in_order && from < end;) {
      off_t next = (from / SECTOR + 1) * SECTOR;
      if (next > end) next = end;
      if (number < mixed(luck ^ (3 + (uint64_t)(from / SECTOR))) % (count + 1)) put(copy, change, from, next);
      from = next;
    }
    oldest_first = change->before;
    free(change);
    number++;
  }
  if (REAL(ftruncate64)(copy, size) < 0) abort();
}
