/* Preloaded into a mount: gives it the type fuseblk, on the block device BLOCK_DEVICE. Linux passes syncfs on to such
 * mounts since 6.18, long before it did so for others. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

int mount(const char *source, const char *dir, const char *type, unsigned long flags, const void *options) {
    if (type && strcmp(type, "fuse.millpond") == 0) {
        source = getenv("BLOCK_DEVICE");
        type = "fuseblk.millpond";
    }
    return syscall(SYS_mount, source, dir, type, flags, options);
}
