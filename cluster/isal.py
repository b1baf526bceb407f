"""Loads ISA-L, the library that computes parity and large CRC32s. It comes with the wheel of pyeclib."""

import ctypes
import zlib
from collections.abc import Buffer
from functools import cache
from importlib.util import find_spec
from pathlib import Path

from cluster.limits import BLOCK_BYTES


@cache
def load_isal() -> ctypes.CDLL | None:
    """Load ISA-L, or return None if it is not installed. A pyeclib built from source uses the system's library."""
    spec = find_spec("pyeclib")
    bundled = sorted(Path(spec.origin).parents[1].glob("pyeclib.libs/libisal*")) if spec and spec.origin else []
    try:
        library = ctypes.CDLL(bundled[0] if bundled else "libisal.so.2")
    except OSError:
        return None
    library.gf_mul.restype = ctypes.c_ubyte
    library.crc32_gzip_refl.restype = ctypes.c_uint32
    library.crc32_gzip_refl.argtypes = ctypes.c_uint32, ctypes.c_void_p, ctypes.c_uint64
    return library


def buffer_memory_address(view: memoryview) -> int:
    """Return the memory address of a writable buffer. It is valid as long as the view exists."""
    return ctypes.addressof(ctypes.c_char.from_buffer(view))


def crc32(data: Buffer, value: int) -> int:
    """Compute a CRC32 like `zlib.crc32`, but several times faster for upload buffers (measured). Releases the GIL."""
    if isinstance(data, memoryview) and len(data) > BLOCK_BYTES and not data.readonly and (library := load_isal()):
        return int(library.crc32_gzip_refl(value, buffer_memory_address(data), data.nbytes))
    return zlib.crc32(data, value)
