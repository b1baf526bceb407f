"""A cluster runs on a Python that was built for old systems, which lacks calls and constants that the kernel has."""

import errno
import re
import sys
from pathlib import Path
from subprocess import run

import pytest

from chaos.harness.local_cluster import LocalCluster
from cluster.disk import Disk
from tests.driver import Http
from tests.long_timeouts import init_cluster
from tests.seeded import random_bytes

pytestmark = [pytest.mark.probe, pytest.mark.real_starts]

AS_BUILT_FOR_OLD_SYSTEMS = """
import fcntl, os, signal, socket

for module, prefixes in (
    (os, ("memfd_", "MFD_", "pidfd_", "RWF_")),
    (fcntl, ("F_ADD_SEALS", "F_GET_SEALS", "F_SEAL_")),
    (signal, ("pidfd_",)),
    (socket, ("TCP_NOTSENT_LOWAT",)),
):
    for name in [name for name in vars(module) if name.startswith(prefixes)]:
        delattr(module, name)
socket.__all__[:] = [name for name in socket.__all__ if hasattr(socket, name)]

def preadv(fd, buffers, offset, flags=0, whole=os.preadv):
    if flags:
        raise NotImplementedError("preadv2: flags unavailable on this platform")
    return whole(fd, buffers, offset)

os.preadv = preadv
"""
"""What conda-forge's Python lacks."""

READ = """
import os, sys
from cluster.disk import SUPPORTS_CACHE_ONLY_READS, Disk
assert SUPPORTS_CACHE_ONLY_READS
try:
    Disk().read_nowait(-1, memoryview(bytearray(1)), 0)
except OSError as error:
    print(error.errno)
view = memoryview(bytearray(b"......"))
print(hasattr(os, "RWF_NOWAIT"), Disk().read_nowait(os.open(sys.argv[1], os.O_RDONLY), view[1:], 2), bytes(view))
"""


@pytest.fixture(autouse=True)
def _old_build(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each Python that the test starts is such a one."""
    (tmp_path / "sitecustomize.py").write_text(AS_BUILT_FOR_OLD_SYSTEMS)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))


def test_objects_are_stored_through_shared_memory_and_read(folder: Path) -> None:
    body = random_bytes(9_000_000)
    with LocalCluster(init_cluster(folder)) as cluster:
        http = Http(cluster.access())
        assert http("PUT", "/objects/large", body).status == 201
        assert http("GET", "/objects/large").body == body
        maps = Path(f"/proc/{cluster.pid('api-1')}/maps").read_text()
        assert re.search(r" rw-s .* /memfd:trilith", maps)  # the notices of members are mapped too, to read


def test_the_page_cache_is_read_without_a_thread() -> None:
    start = Path(__file__).read_bytes()[2:7]
    with Path(__file__).open("rb") as file:
        try:
            Disk().read_nowait(file.fileno(), memoryview(bytearray(1)), 0)
        except OSError as error:
            pytest.skip(f"this file system cannot: {error}")
    done = run([sys.executable, "-c", READ, __file__], capture_output=True, text=True, check=True)
    assert done.stdout == f"{errno.EBADF}\nFalse 5 {b'.' + start!r}\n"
