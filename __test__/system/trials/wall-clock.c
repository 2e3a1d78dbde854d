// Preloaded into processes, this moves the wall clock of one as the file in TRIAL_CLOCK says. Monotonic clocks stay as they are.
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

// The process that is ahead (0 for every process that maps the file), and by how many seconds. The file is mapped, so a change acts at once.
static const volatile int32_t *ahead;

__attribute__((constructor)) static void map_file(void) {
    int file = open(getenv("TRIAL_CLOCK"), O_RDONLY);
    void *mapped = mmap(NULL, 2 * sizeof *ahead, PROT_READ, MAP_SHARED, file, 0);
    if (mapped != MAP_FAILED) ahead = mapped;
    close(file);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && clock == CLOCK_REALTIME && ahead && (ahead[0] == 0 || ahead[0] == getpid())) time->tv_sec += ahead[1];
    return result;
}

int gettimeofday(struct timeval *restrict time, void *restrict zone) {
    struct timespec exact;
    int result = clock_gettime(CLOCK_REALTIME, &exact);
    *time = (struct timeval){exact.tv_sec, exact.tv_nsec / 1000};
    return result;
}
