/* Preloaded into brokers. A sync of a file below $HUNG_VOLUME blocks while the file $HUNG_FLAG exists. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static int call_when_released(const char *function, int fd) {
    const char *volume = getenv("HUNG_VOLUME"), *flag = getenv("HUNG_FLAG");
    char descriptor[32], path[PATH_MAX] = "";
    snprintf(descriptor, sizeof descriptor, "/proc/self/fd/%d", fd);
    if (volume && flag && readlink(descriptor, path, sizeof path - 1) > 0 && !strncmp(path, volume, strlen(volume)))
        while (access(flag, F_OK) == 0) usleep(200000);
    int (*original)(int) = dlsym(RTLD_NEXT, function);
    return original(fd);
}

int fsync(int fd) { return call_when_released("fsync", fd); }
int fdatasync(int fd) { return call_when_released("fdatasync", fd); }
int syncfs(int fd) { return call_when_released("syncfs", fd); }
