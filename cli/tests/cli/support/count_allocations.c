/* Preloaded into a process: counts its allocations in the file named by ALLOCATION_COUNTS, which has two 64-bit numbers.
 * The first counts all. The second counts those that are aligned to a pair of cache lines, as each task of tokio is. */
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>

void *__libc_malloc(size_t), *__libc_calloc(size_t, size_t), *__libc_realloc(void *, size_t), *__libc_memalign(size_t, size_t);

static uint64_t before_start[2], *counts = before_start;

__attribute__((constructor)) static void map_counts(void) {
    int file = open(getenv("ALLOCATION_COUNTS"), O_RDWR | O_CLOEXEC);
    counts = mmap(NULL, sizeof before_start, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
}

static void count(int kind) {
    __atomic_fetch_add(&counts[kind], 1, __ATOMIC_RELAXED);
}

void *malloc(size_t size) {
    count(0);
    return __libc_malloc(size);
}

void *calloc(size_t number, size_t size) {
    count(0);
    return __libc_calloc(number, size);
}

void *realloc(void *old, size_t size) {
    count(0);
    return __libc_realloc(old, size);
}

int posix_memalign(void **memory, size_t alignment, size_t size) {
    count(0);
    if (alignment == 128) {
        count(1);
    }
    *memory = __libc_memalign(alignment, size);
    return *memory ? 0 : ENOMEM;
}
