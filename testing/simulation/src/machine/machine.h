/* What the two halves of the simulated machines share: threads and time (turns.c), and disks (disk.c). */
#ifndef MACHINE_H
#define MACHINE_H

#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdint.h>

#define NEVER INT64_MAX

/* A function of the C library, whose name is taken here. */
#define REAL(name)                                                   \
  ({                                                                 \
    static __typeof__(&name) real;                                   \
    if (!real) real = (__typeof__(&name))dlsym(RTLD_NEXT, #name);    \
    real;                                                            \
  })

struct host {
  /* Ended, or cut off from power: none of its threads ever runs again. */
  int over;
  /* It stands still until then. */
  int64_t thaws;
  /* Its clock showed `shown` at `since`, and has been too fast by `ppm` since then. */
  int64_t shown, since;
  int32_t ppm;
  /* Its time of day is so much ahead. */
  int64_t ahead;
  /* What is written here can be lost. */
  int has_disk;
  /* Its power fails in the middle of a sync: of the next one if this is 1, and so on. 0 if it does not. */
  uint64_t ends_at_sync;
  /* A sync takes about so long. */
  int64_t sync_takes;
  enum { SOUND, FAILS, LIES, LIES_ONCE } syncs;
  /* What is left on it: enough, a reserve that the system does not count as free, nothing. */
  enum { ROOM, RESERVE, FULL } room;
  /* Calls of malloc so far. */
  uint64_t allocations;
};

/* The host whose thread this is. None for threads that are not simulated. */
struct host *here(void);

/* Whether the simulation has begun. */
int begun(void);

/* The host of this thread is over. */
void end_here(void);

/* This thread does nothing for a while. */
void rest(int64_t nanoseconds);

/* A number below `bound`, which follows from the seed. */
uint64_t drawn(uint64_t bound);

/* Something happened that two runs with one seed have in common. */
void note(uint64_t what);

#endif
