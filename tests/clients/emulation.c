/* Makes a process see another machine, by LD_PRELOAD.
 *
 * EMULATED_CORES  the number of cores
 * EMULATED_PROC   a directory whose files `cgroup` and `mountinfo` replace those in /proc/self
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <limits.h>
#include <sched.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

extern long __sysconf(int name);

static int cores(void) {
    const char *text = getenv("EMULATED_CORES");
    return text ? atoi(text) : 0;
}

long sysconf(int name) {
    int counts_cores = name == _SC_NPROCESSORS_ONLN || name == _SC_NPROCESSORS_CONF;
    return counts_cores && cores() ? cores() : __sysconf(name);
}

int sched_getaffinity(pid_t process, size_t size, cpu_set_t *set) {
    memset(set, 0, size);
    for (int core = 0; core < cores(); core++) CPU_SET_S(core, size, set);
    return cores() || syscall(SYS_sched_getaffinity, process, size, set) >= 0 ? 0 : -1;
}

int sched_getcpu(void) {
    unsigned core = 0;
    syscall(SYS_getcpu, &core, NULL, NULL);
    return cores() ? (int)(syscall(SYS_gettid) % cores()) : (int)core;
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = flags & O_CREAT ? va_arg(rest, int) : 0;
    va_end(rest);
    const char *proc = getenv("EMULATED_PROC");
    char other[PATH_MAX];
    if (proc && (!strcmp(path, "/proc/self/cgroup") || !strcmp(path, "/proc/self/mountinfo"))) {
        snprintf(other, sizeof other, "%s%s", proc, strrchr(path, '/'));
        path = other;
    }
    return syscall(SYS_openat, AT_FDCWD, path, flags | O_LARGEFILE, mode);
}
