/* Preloaded into a cache node: while the file named by SLOW_DISK_SWITCH exists, nothing is in the page cache, and opening
 * a block's file takes 250 ms. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

static int is_slow(void) {
    const char *path = getenv("SLOW_DISK_SWITCH");
    return path && access(path, F_OK) == 0;
}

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
    if (is_block(path) && is_slow()) {
        usleep(250000);
    }
    return syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}

ssize_t preadv2(int fd, const struct iovec *parts, int count, off_t offset, int flags) {
    if ((flags & RWF_NOWAIT) && is_slow()) {
        errno = EAGAIN;
        return -1;
    }
    return syscall(SYS_preadv2, fd, parts, count, offset, 0L, flags);
}
