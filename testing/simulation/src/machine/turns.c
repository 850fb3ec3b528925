/* Several machines in one process, with unchanged programs in them.

   Their threads take turns: exactly one of them runs, until it has to wait. Who goes on is drawn from the seed. Time stands still while
   anybody has something to do; when everybody waits, it jumps to the first deadline. So a run depends on nothing but its seed, and hours
   pass as fast as there is little to do in them.

   This works because the linker takes the functions below for those of the C library. The threads of RocksDB, which all databases of the
   process share, take turns as well: where they are in memory, and what they have written when a host loses its power, would else be
   another thing in each run. */
#include "machine.h"

#include <errno.h>
#include <linux/futex.h>
#include <malloc.h>
#include <poll.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/personality.h>
#include <sys/random.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

enum {
  HOSTS = 1024,
  THREADS = 4096,
  SECOND = 1000000000,
  /* So many turns without any time passing are an endless loop, ... */
  TURNS_AT_ONCE = 200 * 1000,
  /* ... and so are so many looks of one thread for events that it does not wait for: a runtime looks after every 61 tasks. */
  LOOKS_AT_ONCE = 2000,
  /* A run ends within this time, in seconds: of the processor, and of the clock on the wall. */
  PROCESSOR_TIME = 200,
  WALL_TIME = 600,
  /* One in so many threads that wake another one lets others go first. */
  INTERRUPTED_ONE_IN = 8,
};

/* The time of day when a run begins: 2030-01-01. */
static const int64_t DAWN = 1893456000ll * SECOND;

struct turn {
  int host;
  unsigned number;
  enum { READY, WORD, EVENTS, ASLEEP, END } waits_for;
  const void *word;
  uint32_t mask;
  int events;
  struct turn *ended;
  int64_t until;
  /* The time was over before anything else happened. */
  int late;
  /* It is its turn. */
  uint32_t go;
  pthread_t thread;
  void *(*start)(void *);
  void *argument;
  int farewells;
  /* How often it has looked for events since `looked_at`. */
  int looks;
  int64_t looked_at;
};

static __thread struct turn *self;
static struct host hosts[HOSTS];
static int host_count;
/* The host of RocksDB's own threads. It never ends. */
static int databases;
static struct turn *all[THREADS];
static int count;
static unsigned numbers;
static int64_t now;
static uint64_t luck, seen, at_once;
/* Where everything that is noted is written, for whoever compares two runs. */
static FILE *trace;
/* Somebody may have written to what another one waits for. */
static int stirred;
static pthread_key_t last_words;
/* The number, for the system, of the thread that ended last. */
static pid_t gone;

int begun(void) { return host_count > 0; }
struct host *here(void) { return self ? &hosts[self->host] : NULL; }

/* SplitMix64. */
static uint64_t draw(void) {
  uint64_t z = luck += 0x9e3779b97f4a7c15;
  z = (z ^ (z >> 30)) * 0xbf58476d1ce4e5b9;
  z = (z ^ (z >> 27)) * 0x94d049bb133111eb;
  return z ^ (z >> 31);
}

uint64_t drawn(uint64_t bound) { return bound ? draw() % bound : 0; }

void note(uint64_t what) {
  seen = (seen ^ what) * 0x100000001b3 + (seen >> 29);
  if (trace) fprintf(trace, "%lld %u %llx\n", (long long)now, self ? self->number : 0, (unsigned long long)what);
}

static void stuck(const char *why) {
  printf("the simulation %s after %.3f s:\n", why, (double)now / SECOND);
  for (int i = 0; i < count; i++) {
    static const char *const names[] = {"nothing", "a word", "events", "its time", "another thread"};
    char name[32] = "";
    pthread_getname_np(all[i]->thread, name, sizeof name);
    printf("  host %d, thread %u (%s) waits for %s\n", all[i]->host, all[i]->number, name, names[all[i]->waits_for]);
  }
  fflush(stdout);
  _exit(102);
}

/* The threads. */

static struct turn *add(int host) {
  if (count == THREADS) stuck("has too many threads");
  struct turn *turn = calloc(1, sizeof *turn);
  if (!turn) stuck("has no memory");
  turn->host = host;
  turn->number = ++numbers;
  turn->until = NEVER;
  return all[count++] = turn;
}

static void leave(const struct turn *turn) {
  int kept = 0;
  for (int i = 0; i < count; i++)
    if (all[i] != turn) all[kept++] = all[i];
  count = kept;
}

/* Finds out for whom something has come. */
static void look(void) {
  static struct pollfd polled[THREADS];
  static struct turn *waiting[THREADS];
  int waiters = 0;
  stirred = 0;
  for (int i = 0; i < count; i++) {
    if (all[i]->waits_for != EVENTS) continue;
    waiting[waiters] = all[i];
    polled[waiters++] = (struct pollfd){.fd = all[i]->events, .events = POLLIN};
  }
  if (waiters == 0 || poll(polled, waiters, 0) <= 0) return;
  for (int i = 0; i < waiters; i++)
    if (polled[i].revents) waiting[i]->waits_for = READY;
}

/* Everybody waits. */
static void pass(void) {
  int64_t soonest = NEVER;
  for (int i = 0; i < count; i++) {
    int64_t at = all[i]->waits_for == READY ? now : all[i]->until, thaws = hosts[all[i]->host].thaws;
    if (at < thaws) at = thaws;
    if (at < soonest) soonest = at;
  }
  if (soonest == NEVER) stuck("waits for ever");
  if (soonest > now) {
    now = soonest;
    at_once = 0;
  }
  for (int i = 0; i < count; i++) {
    struct turn *turn = all[i];
    if (turn->waits_for == READY || turn->until > now || hosts[turn->host].thaws > now) continue;
    turn->waits_for = READY;
    turn->late = 1;
  }
}

static struct turn *next(void) {
  for (;;) {
    struct turn *chosen = NULL;
    uint64_t ready = 0;
    if (stirred) look();
    for (int i = 0; i < count; i++) {
      if (all[i]->waits_for != READY || hosts[all[i]->host].thaws > now) continue;
      if (++ready == 1 || draw() % ready == 0) chosen = all[i];
    }
    if (chosen) {
      if (++at_once > TURNS_AT_ONCE) stuck("turns round and round");
      note(now ^ ((uint64_t)chosen->number << 48));
      return chosen;
    }
    pass();
  }
}

static void wake(struct turn *turn) {
  __atomic_store_n(&turn->go, 1, __ATOMIC_SEQ_CST);
  REAL(syscall)(SYS_futex, &turn->go, FUTEX_WAKE_PRIVATE, 1, NULL, NULL, 0);
}

static void wait_for_turn(struct turn *turn) {
  while (!__atomic_exchange_n(&turn->go, 0, __ATOMIC_SEQ_CST))
    REAL(syscall)(SYS_futex, &turn->go, FUTEX_WAIT_PRIVATE, 0, NULL, NULL, 0);
  /* The memory that it gives back at its very end is there for the next thread, or it would be elsewhere now and then. */
  while (gone && REAL(syscall)(SYS_tgkill, REAL(syscall)(SYS_getpid), gone, 0) == 0) REAL(sched_yield)();
  gone = 0;
}

/* Others run until what this thread waits for has come. Whether the time was over first. */
static int let_others(int waits_for, int64_t until) {
  struct turn *me = self;
  me->waits_for = waits_for;
  me->until = until;
  me->late = 0;
  struct turn *other = next();
  if (other != me) {
    wake(other);
    wait_for_turn(me);
  }
  me->until = NEVER;
  return me->late;
}

/* The thread's own destructors run first: this one asks to be called again, twice. */
static void ended(void *value) {
  struct turn *me = value;
  if (me->farewells++ < 2) {
    pthread_setspecific(last_words, me);
    return;
  }
  for (int i = 0; i < count; i++)
    if (all[i]->waits_for == END && all[i]->ended == me) all[i]->waits_for = READY;
  leave(me);
  struct turn *other = next();
  self = NULL;
  gone = gettid();
  wake(other);
}

static void *begin(void *value) {
  self = value;
  pthread_setspecific(last_words, self);
  wait_for_turn(self);
  return self->start(self->argument);
}

/* Rust's threads have attributes, those of RocksDB have none. */
int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*start)(void *), void *argument) {
  if (!self) return REAL(pthread_create)(thread, attributes, start, argument);
  struct turn *turn = add(attributes ? self->host : databases);
  turn->start = start;
  turn->argument = argument;
  int failed = REAL(pthread_create)(thread, attributes, begin, turn);
  if (failed) leave(turn);
  turn->thread = *thread;
  return failed;
}

int pthread_join(pthread_t thread, void **result) {
  for (int i = 0; self && i < count; i++) {
    if (all[i]->start && pthread_equal(all[i]->thread, thread)) {
      self->ended = all[i];
      let_others(END, NEVER);
      break;
    }
  }
  return REAL(pthread_join)(thread, result);
}

/* Time. */

static int64_t shown(const struct host *host) {
  int64_t passed = now - host->since;
  return host->shown + passed + (int64_t)((__int128)passed * host->ppm / 1000000);
}

/* When a host's clock will show this. */
static int64_t moment(const struct host *host, int64_t showing) {
  int64_t left = showing - shown(host);
  return left <= 0 ? now : now + (int64_t)((__int128)left * 1000000 / (1000000 + host->ppm)) + 1;
}

static int64_t in_nanoseconds(const struct timespec *time) { return time->tv_sec * SECOND + time->tv_nsec; }

void rest(int64_t nanoseconds) { let_others(ASLEEP, now + nanoseconds); }

int clock_gettime(clockid_t clock, struct timespec *time) {
  const struct host *host = here();
  int64_t showing;
  if (!host || clock == CLOCK_PROCESS_CPUTIME_ID || clock == CLOCK_THREAD_CPUTIME_ID) return REAL(clock_gettime)(clock, time);
  showing = shown(host);
  if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) showing += DAWN + host->ahead;
  *time = (struct timespec){.tv_sec = showing / SECOND, .tv_nsec = showing % SECOND};
  return 0;
}

int gettimeofday(struct timeval *restrict time, void *restrict zone) {
  struct timespec now;
  (void)zone;
  clock_gettime(CLOCK_REALTIME, &now);
  *time = (struct timeval){.tv_sec = now.tv_sec, .tv_usec = now.tv_nsec / 1000};
  return 0;
}

time_t time(time_t *also) {
  struct timespec now;
  clock_gettime(CLOCK_REALTIME, &now);
  if (also) *also = now.tv_sec;
  return now.tv_sec;
}

int nanosleep(const struct timespec *time, struct timespec *left) {
  if (!self) return REAL(nanosleep)(time, left);
  rest(in_nanoseconds(time));
  return 0;
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
  const struct host *host = here();
  if (!host) return REAL(clock_nanosleep)(clock, flags, time, left);
  int64_t until = in_nanoseconds(time) + (flags & TIMER_ABSTIME ? 0 : shown(host));
  let_others(ASLEEP, moment(host, until));
  return 0;
}

int usleep(useconds_t microseconds) {
  return nanosleep(&(struct timespec){.tv_sec = microseconds / 1000000, .tv_nsec = microseconds % 1000000 * 1000}, NULL);
}

/* Whoever only looks again and again would keep time from passing. */
int sched_yield(void) {
  if (!self) return REAL(sched_yield)();
  rest(1000);
  return 0;
}

int sched_getcpu(void) { return self ? 0 : REAL(sched_getcpu)(); }

/* Waiting for one another. */

static int wait_for_word(const void *word, uint32_t mask, int64_t until) {
  self->word = word;
  self->mask = mask;
  return let_others(WORD, until);
}

static int wake_waiters(const void *word, int most, uint32_t mask) {
  int woken = 0;
  while (woken < most) {
    struct turn *chosen = NULL;
    uint64_t found = 0;
    for (int i = 0; i < count; i++) {
      if (all[i]->waits_for != WORD || all[i]->word != word || !(all[i]->mask & mask)) continue;
      if (++found == 1 || draw() % found == 0) chosen = all[i];
    }
    if (!chosen) break;
    chosen->waits_for = READY;
    woken++;
  }
  return woken;
}

static int wake_some(const void *word, int most, uint32_t mask) {
  int woken = wake_waiters(word, most, mask);
  if (woken && draw() % INTERRUPTED_ONE_IN == 0) let_others(READY, NEVER);
  return woken;
}

static long futex(uint32_t *word, int operation, uint32_t value, const struct timespec *time, uint32_t mask) {
  const struct host *host = here();
  int64_t until = NEVER;
  switch (operation & FUTEX_CMD_MASK) {
    case FUTEX_WAKE:
      return wake_some(word, value, FUTEX_BITSET_MATCH_ANY);
    case FUTEX_WAKE_BITSET:
      return wake_some(word, value, mask);
    case FUTEX_WAIT:
      mask = FUTEX_BITSET_MATCH_ANY;
      if (time) until = moment(host, shown(host) + in_nanoseconds(time));
      break;
    case FUTEX_WAIT_BITSET:
      if (time) until = moment(host, in_nanoseconds(time) - (operation & FUTEX_CLOCK_REALTIME ? DAWN + host->ahead : 0));
      break;
    default:
      stuck("knows no such way to wait");
  }
  if (__atomic_load_n(word, __ATOMIC_SEQ_CST) != value) {
    errno = EAGAIN;
    return -1;
  }
  if (!wait_for_word(word, mask, until)) return 0;
  errno = ETIMEDOUT;
  return -1;
}

/* RocksDB's locks and conditions. Its threads are never interrupted: a host that ends must not have locked what all share. */

int pthread_mutex_lock(pthread_mutex_t *mutex) {
  int failed;
  if (!self) return REAL(pthread_mutex_lock)(mutex);
  while ((failed = pthread_mutex_trylock(mutex)) == EBUSY) wait_for_word(mutex, FUTEX_BITSET_MATCH_ANY, NEVER);
  return failed;
}

int pthread_mutex_unlock(pthread_mutex_t *mutex) {
  int failed = REAL(pthread_mutex_unlock)(mutex);
  if (self) wake_waiters(mutex, 1, FUTEX_BITSET_MATCH_ANY);
  return failed;
}

static int wait_for_condition(const void *condition, pthread_mutex_t *mutex, int64_t until) {
  pthread_mutex_unlock(mutex);
  int late = 0;
  /* Whoever waits may be woken for nothing. */
  if (self) late = wait_for_word(condition, FUTEX_BITSET_MATCH_ANY, until);
  else usleep(1000);
  pthread_mutex_lock(mutex);
  return late ? ETIMEDOUT : 0;
}

int pthread_cond_wait(pthread_cond_t *condition, pthread_mutex_t *mutex) { return wait_for_condition(condition, mutex, NEVER); }

int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *time) {
  const struct host *host = here();
  int64_t until = host ? moment(host, in_nanoseconds(time) - DAWN - host->ahead) : NEVER;
  return wait_for_condition(condition, mutex, until);
}

int pthread_cond_signal(pthread_cond_t *condition) {
  if (self) wake_waiters(condition, 1, FUTEX_BITSET_MATCH_ANY);
  return 0;
}

int pthread_cond_broadcast(pthread_cond_t *condition) {
  if (self) wake_waiters(condition, THREADS, FUTEX_BITSET_MATCH_ANY);
  return 0;
}

long syscall(long number, ...) {
  va_list list;
  long a[6];
  va_start(list, number);
  for (int i = 0; i < 6; i++) a[i] = va_arg(list, long);
  va_end(list);
  if (self && number == SYS_futex)
    return futex((uint32_t *)a[0], (int)a[1], (uint32_t)a[2], (const struct timespec *)a[3], (uint32_t)a[5]);
  if (self && number == SYS_getrandom) return getrandom((void *)a[0], (size_t)a[1], (unsigned)a[2]);
  return REAL(syscall)(number, a[0], a[1], a[2], a[3], a[4], a[5]);
}

int epoll_wait(int events, struct epoll_event *found, int most, int timeout) {
  if (!self) return REAL(epoll_wait)(events, found, most, timeout);
  int64_t until = NEVER;
  if (timeout >= 0) until = moment(here(), shown(here()) + (int64_t)timeout * 1000000);
  if (timeout == 0) {
    if (self->looked_at != now) self->looks = 0;
    self->looked_at = now;
    if (++self->looks > LOOKS_AT_ONCE) stuck("has a thread that never rests");
    let_others(READY, NEVER);
  }
  for (int late = timeout == 0;;) {
    int number = REAL(epoll_wait)(events, found, most, 0);
    if (number != 0 || late) return number;
    self->events = events;
    late = let_others(EVENTS, until);
  }
}

/* Called by whatever writes: it may be what wakes a runtime. */
void stir(void) { stirred = 1; }

/* Chance. */

ssize_t getrandom(void *bytes, size_t length, unsigned flags) {
  if (!self) return REAL(getrandom)(bytes, length, flags);
  for (size_t at = 0; at < length; at += 8) {
    uint64_t number = draw();
    memcpy((char *)bytes + at, &number, length - at < 8 ? length - at : 8);
  }
  return (ssize_t)length;
}

/* RocksDB makes numbers that are unique in the world of these. */

/* std::random_device::_M_getval */
unsigned _ZNSt13random_device9_M_getvalEv(void *device) {
  unsigned number;
  (void)device;
  getrandom(&number, sizeof number, 0);
  return number;
}

FILE *fopen64(const char *restrict path, const char *restrict mode) {
  if (!self || strcmp(path, "/proc/sys/kernel/random/uuid") != 0) return REAL(fopen64)(path, mode);
  errno = ENOENT;
  return NULL;
}

pid_t getpid(void) { return self ? 1 : (pid_t)REAL(syscall)(SYS_getpid); }

/* For the simulation itself (machine.rs says what these are for). */

int32_t machine_boot(int32_t has_disk) {
  if (host_count == HOSTS) stuck("has too many hosts");
  hosts[host_count] = (struct host){.shown = now, .since = now, .has_disk = has_disk};
  return host_count++;
}

static void give_up(int signal) {
  (void)signal;
  stuck("does not come to its end");
}

void machine_begin(uint64_t seed) {
  const char *path = getenv("SIMULATION_TRACE");
  if (path) trace = fopen(path, "w");
  signal(SIGXCPU, give_up);
  signal(SIGALRM, give_up);
  setrlimit(RLIMIT_CPU, &(struct rlimit){.rlim_cur = PROCESSOR_TIME, .rlim_max = 2 * PROCESSOR_TIME});
  alarm(WALL_TIME);
  luck = seed;
  pthread_key_create(&last_words, ended);
  self = add(machine_boot(0));
  self->thread = pthread_self();
  databases = machine_boot(1);
}

void machine_enter(int32_t host) {
  self->host = host;
  /* It may have been ended before its first thread had a turn. */
  if (hosts[host].over) end_here();
}

void machine_halt(int32_t host) {
  int kept = 0;
  hosts[host].over = 1;
  for (int i = 0; i < count; i++)
    if (all[i]->host != host) all[kept++] = all[i];
  count = kept;
  if (self->host != host) return;
  wake(next());
  for (;;) wait_for_turn(self);
}

int32_t machine_is_over(int32_t host) { return hosts[host].over; }

void machine_freeze(int32_t host, int64_t nanoseconds) { hosts[host].thaws = now + nanoseconds; }

void machine_stand_still(int64_t nanoseconds) { now += nanoseconds; }

void machine_set_clock(int32_t host, int64_t ahead, int32_t ppm) {
  struct host *changed = &hosts[host];
  changed->shown = shown(changed);
  changed->since = now;
  changed->ppm = ppm;
  changed->ahead = ahead;
}

void machine_end_at_sync(int32_t host) { hosts[host].ends_at_sync = 1 + drawn(3); }

void machine_set_disk(int32_t host, int64_t sync_takes, int32_t syncs) {
  hosts[host].sync_takes = sync_takes;
  hosts[host].syncs = syncs;
}

void machine_set_room(int32_t host, int32_t room) { hosts[host].room = room; }
int32_t machine_room(int32_t host) { return hosts[host].room; }

int64_t machine_now(void) { return now; }
uint64_t machine_draw(void) { return draw(); }
void machine_note(uint64_t what) { note(what); }
uint64_t machine_seen(void) { return seen; }

uint64_t machine_memory(void) {
  struct mallinfo2 memory = mallinfo2();
  return memory.uordblks + memory.hblkhd;
}

/* Unlike processor time, the number of allocations follows from the seed. Rust, SQLite and RocksDB all come here. */
extern void *__libc_malloc(size_t bytes);
void *malloc(size_t bytes) {
  if (self) hosts[self->host].allocations++;
  return __libc_malloc(bytes);
}

uint64_t machine_allocations(int32_t host) { return hosts[host].allocations; }
int32_t machine_here(void) { return self->host; }

void machine_exit(int32_t status) {
  if (trace) fclose(trace);
  _exit(status);
}

int32_t machine_fix_addresses(void) {
  int before = personality(0xffffffff);
  return before != -1 && !(before & ADDR_NO_RANDOMIZE) && personality(before | ADDR_NO_RANDOMIZE) != -1;
}

void end_here(void) {
  if (self && self->host) machine_halt(self->host);
}

/* A process that ends itself is a host that is over. */
void abort(void) {
  /* Rust reports a stack overflow on the signal stack, and holds a lock there that would block every thread that ends later. */
  stack_t stack;
  if (self && sigaltstack(NULL, &stack) == 0 && stack.ss_flags & SS_ONSTACK) stuck("has a stack overflow");
  end_here();
  REAL(abort)();
  __builtin_unreachable();
}
