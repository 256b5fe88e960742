"""A shared mapping of a file, whose faults are errors and not signals."""

import ctypes
import errno
import mmap
import os

libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = ctypes.c_ssize_t
libc.mmap.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long)
libc.munmap.argtypes = (ctypes.c_void_p, ctypes.c_size_t)


class Mapping:
    """Python's own `mmap` would duplicate the descriptor, and closing a duplicate ends `fcntl` locks.

    The kernel copies all bytes, through a file in memory. So an access that would raise `SIGBUS`
    fails with `EFAULT`.
    """

    def __init__(self, fd: int, length: int, protection: int) -> None:
        self.address = libc.mmap(None, length, protection, mmap.MAP_SHARED, fd, 0)
        if self.address == -1:
            raise OSError(ctypes.get_errno(), "mmap")
        self.memory = memoryview((ctypes.c_char * length).from_address(self.address))
        self.buffer = os.memfd_create("buffer")

    def read(self, offset: int, length: int) -> bytes:
        if os.pwrite(self.buffer, self.memory[offset : offset + length], 0) < length:
            raise OSError(errno.EFAULT, "a part cannot be read")
        return os.pread(self.buffer, length, 0)

    def write(self, offset: int, data: bytes) -> None:
        os.pwrite(self.buffer, data, 0)
        if os.preadv(self.buffer, [self.memory[offset : offset + len(data)]], 0) < len(data):
            raise OSError(errno.EFAULT, "a part cannot be written")

    def close(self) -> None:
        libc.munmap(self.address, len(self.memory))
        os.close(self.buffer)
