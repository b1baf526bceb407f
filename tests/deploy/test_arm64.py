"""The wheel on ARM64, under QEMU's emulation of user programs.

The emulation keeps the memory order of x86-64 and its pages of 4 KiB. `tests/test_large_pages.py` covers larger pages.
"""

import hashlib
import os
import re
import subprocess
import sys
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from cluster.local.endpoints import ENDPOINTS_FILE, read_endpoints
from cluster.work_folder import work_folder_if_running
from tests.clients import environments
from tests.deploy import debian
from tests.deploy.debian import ROOT
from tests.deploy.engine import WAIT_S, call, s3_client
from tests.driver import TRILITH
from tests.folders import DISK, short_folder
from tests.long_timeouts import use_long_timeouts
from tests.polling import block_until
from tests.seeded import random_bytes

pytestmark = pytest.mark.skipif(os.uname().machine != "x86_64", reason="emulates ARM64 on x86-64")

VERSION = "{}.{}".format(*sys.version_info)
"""The emulated Python has the version of this one, which compiles its bytecode."""

PIP = (sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check")
FOR_ARM64 = ("--no-deps", "--platform=manylinux2014_aarch64", "--platform=manylinux_2_28_aarch64")
CPUS = ("cortex-a53", "neoverse-n1", "max")
"""The oldest ARM64 processor, a common server processor, and one with all extensions."""

KEY = {"MINIO_ROOT_USER": "shop", "MINIO_ROOT_PASSWORD": "long-secret"}


@dataclass
class Arm64:
    """Python and the libraries for ARM64 in `prefix`, and the installed wheel in `site`."""

    prefix: Path
    site: Path

    def python(self, cpu: str = CPUS[0]) -> Path:
        """A script that starts Python. `-0` makes it `sys.executable`, so that child processes are emulated too."""
        script = self.site / f"python-{cpu}"
        script.write_text(f"""#!/bin/sh
            export PYTHONHOME={self.prefix} PYTHONPATH={self.site}/trilith/lib:{self.site}
            exec qemu-aarch64 -cpu {cpu} -L /usr/aarch64-linux-gnu -0 "$0" {self.prefix}/bin/python{VERSION} "$@"
        """)
        script.chmod(0o755)
        return script


@pytest.fixture(scope="module")
def arm64():
    def install(folder):
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("CONDA_OVERRIDE_GLIBC", "2.34")
            debian.install_python(folder / "prefix", VERSION, "--platform=linux-aarch64", "--no-pyc")
        (folder / "libraries.txt").write_text(libraries)
        target = f"--target={folder}/prefix/lib/python{VERSION}/site-packages"
        call(*PIP, "install", "--no-compile", *FOR_ARM64, target, "-r", folder / "libraries.txt")
        call(sys.executable, "-m", "compileall", "-q", "-x", "/(tests?|pip)/", folder / f"prefix/lib/python{VERSION}")

    libraries = re.sub(r"(?m)^(bonsai|botocore|mypy|ruff)==.*\n", "", (ROOT / "constraints.txt").read_text())
    prefix = environments.installed("arm64", f"{VERSION}\n{libraries}", install) / "prefix"
    with short_folder(DISK) as folder:
        call(*PIP, "install", *FOR_ARM64, f"--target={folder}/site", ROOT)
        yield Arm64(prefix, folder / "site")


def test_each_processor_computes_the_parity_of_x86(arm64):
    """ISA-L chooses its code by the processor."""
    script = """
import hashlib
from api.core.data.coding.reed_solomon import TEST_VECTORS, compute_fragments
for k, m in TEST_VECTORS:
    data = {index: memoryview(hashlib.shake_128(bytes(index)).digest(70_001)) for index in range(k)}
    compute_fragments(k, m, data, parity := {k + index: memoryview(bytearray(70_001)) for index in range(m)})
    print(hashlib.sha256(b"".join(parity.values())).hexdigest())
"""
    assert (expected := call(sys.executable, "-c", script))
    assert {cpu: call(arm64.python(cpu), "-P", "-c", script) for cpu in CPUS} == dict.fromkeys(CPUS, expected)


def test_each_library_can_be_loaded_with_pages_of_64_kib(arm64):
    """The dynamic linker refuses a library whose segments are aligned to less than a page."""
    libraries = [*arm64.prefix.glob(f"lib/python{VERSION}/site-packages/**/*.so*")]
    assert len(libraries) > 10
    for library in libraries:
        alignments = re.findall(r"LOAD .* (0x\w+)\n", call("readelf", "--wide", "--segments", library))
        assert min(int(one, 16) for one in alignments) >= 65536, library


@contextmanager
def server(trilith, volume):
    """A client of `trilith server`, which must stop cleanly at the end."""
    line = [*trilith, "server", volume, "--address=127.0.0.1:0", "--console-address=127.0.0.1:0"]
    with subprocess.Popen(line, env=os.environ | KEY) as process:
        try:
            block_until(
                lambda: process.poll() is not None or (work_folder_if_running(volume) / ENDPOINTS_FILE).exists(),
                timeout_s=WAIT_S,
            )
            url = read_endpoints(work_folder_if_running(volume)).object
            yield s3_client(url, *KEY.values(), retries={"total_max_attempts": 10})
        finally:
            process.terminate()
    assert process.returncode == 0


def test_a_volume_moves_from_x86_to_arm64_and_back(arm64, folder):
    stored = {}

    def check_and_add(s3, prefix):
        for size in (100, 50_000, 9_000_000):
            body = stored[f"{prefix}/{size}"] = random_bytes(size)
            s3.put_object(Bucket="box", Key=f"{prefix}/{size}", Body=body)
        assert [one["Key"] for one in s3.list_objects_v2(Bucket="box")["Contents"]] == sorted(stored)
        for key, body in stored.items():
            found = s3.get_object(Bucket="box", Key=key)
            assert (found["ETag"], found["Body"].read()) == (f'"{hashlib.md5(body).hexdigest()}"', body)

    with server(TRILITH, folder) as s3:
        s3.create_bucket(Bucket="box")
        check_and_add(s3, "first")
    use_long_timeouts(folder)
    with server([arm64.python(), "-P", "-m", "trilith"], folder) as s3:
        check_and_add(s3, "emulated")
    with server(TRILITH, folder) as s3:
        check_and_add(s3, "back")
