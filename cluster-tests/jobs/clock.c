// A library for LD_PRELOAD that sets a program's wall clock AHEAD_S seconds ahead. Monotonic clocks stay as they are.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static int read_kernel_clock(clockid_t clock, struct timespec *now) {
  return syscall(SYS_clock_gettime, clock, now);
}

// An allocator may read the clock while it starts, and dlsym may allocate. So calls before the constructor go to the kernel.
static int (*read_clock)(clockid_t, struct timespec *) = read_kernel_clock;

// The C library reads the clock without a system call, so the program is as fast as without this library.
__attribute__((constructor)) static void use_c_library(void) {
  read_clock = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *now) {
  int status = read_clock(clock, now);
  if (status == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
    now->tv_sec += AHEAD_S;
  }
  return status;
}

int gettimeofday(struct timeval *now, void *zone) {
  struct timespec precise;
  int status = clock_gettime(CLOCK_REALTIME, &precise);
  TIMESPEC_TO_TIMEVAL(now, &precise);
  return status;
}
