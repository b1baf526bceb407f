"""`python -m metaraft` on a disk whose fdatasync fails from the moment a file `fail` exists beside the configuration.

The first argument is the error code. Only calls from Python fail: the journal's, not those that LMDB makes itself.
"""

import errno
import os
import sys
from pathlib import Path

lazy from metaraft.__main__ import main as member

_real = os.fdatasync


def main() -> int:
    flag = Path(sys.argv[sys.argv.index("--config") + 1]).with_name("fail")
    code = int(sys.argv.pop(1))

    def fdatasync(fd: int) -> None:
        if flag.exists():
            raise OSError(code, f"{os.strerror(code)} (injected; {errno.errorcode[code]})")
        _real(fd)

    os.fdatasync = fdatasync  # type: ignore[assignment]
    return member()


if __name__ == "__main__":
    sys.exit(main())
