/* Preloaded into a cache node: opening a block's file takes 100 ms while the file named by SLOW_DISK_SWITCH exists. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

/* Block files are called <32 hexadecimal digits>.<index>. */
static int is_block(const char *path) {
    const char *name = strrchr(path, '/');
    return name && strspn(name + 1, "0123456789abcdef") == 32 && name[33] == '.';
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = va_arg(rest, int);
    va_end(rest);
    const char *slow = getenv("SLOW_DISK_SWITCH");
    if (slow && is_block(path) && access(slow, F_OK) == 0) {
        usleep(100000);
    }
    return syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}
