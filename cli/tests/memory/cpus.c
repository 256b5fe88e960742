// Preloaded into a program, this shows it VISIBLE_CPUS CPUs. It still runs on those of the machine.
#define _GNU_SOURCE
#include <sched.h>
#include <stdlib.h>
#include <string.h>

int sched_getaffinity(pid_t pid, size_t size, cpu_set_t *set) {
    memset(set, 0, size);
    for (int cpu = atoi(getenv("VISIBLE_CPUS")); cpu--;) CPU_SET_S(cpu, size, set);
    return 0;
}
