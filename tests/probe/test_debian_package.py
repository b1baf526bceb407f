"""The Debian package, unpacked: its command works with the libraries inside, and with no others."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.folders import short_folder

pytestmark = [pytest.mark.probe, pytest.mark.long]

BUILD = Path(__file__).parents[2] / ".ci" / "deb" / "build"


def test_a_cluster_runs_from_the_package() -> None:
    with short_folder() as folder:
        subprocess.run([BUILD, sys.executable, folder], check=True)
        (package,) = folder.glob("*.deb")
        subprocess.run(["dpkg-deb", "--extract", package, folder / "root"], check=True)
        unit = (folder / "root/usr/lib/systemd/system/trilith.service").read_text()
        assert "ExecStart=/usr/bin/trilith up /var/lib/trilith\n" in unit
        shared = {str(file.relative_to(folder / "root/usr/share")) for file in (folder / "root/usr/share").rglob("*")}
        assert shared >= {"man/man1/trilith.1.gz", "bash-completion/completions/trilith"}
        python = Path(sys.base_prefix) / "bin" / f"python3.{sys.version_info.minor}"  # without our environment
        subprocess.run([python, "-m", "compileall", "-q", folder / "root"], check=True)  # as when it is installed

        def trilith(*arguments: str, given: str = "") -> str:
            line = [python, "-P", folder / "root/usr/bin/trilith", *arguments]
            environment = {"PATH": os.environ["PATH"], "TRILITH_DIR": str(folder / "c")}
            return subprocess.run(line, env=environment, input=given, check=True, text=True, capture_output=True).stdout

        try:
            trilith("up", "--detach", "--port", "0", "--admin-port", "0")
            trilith("put", "-", "default/key", given="stored")
            assert trilith("get", "default/key", "-") == "stored"
        finally:
            trilith("down")
