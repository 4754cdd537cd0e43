// A library for LD_PRELOAD, with which cost.py makes the programs of dfs see at least CORES processors.
// They size their thread pools accordingly, but still run on the real processors. Other programs are unaffected.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <sched.h>
#include <string.h>

int sched_getaffinity(pid_t pid, size_t size, cpu_set_t *set) {
    int (*true_affinity)(pid_t, size_t, cpu_set_t *) = dlsym(RTLD_NEXT, "sched_getaffinity");
    int failed = true_affinity(pid, size, set);
    const char *name = program_invocation_short_name;
    if (!failed && (!strcmp(name, "dfs") || !strncmp(name, "dfs-", 4)))
        for (int core = 0; core < CORES; core++) CPU_SET_S(core, size, set);
    return failed;
}
