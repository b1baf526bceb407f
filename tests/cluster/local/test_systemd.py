"""The unit for systemd, checked by its own program, and messages to the service manager."""

import shutil
import socket
import subprocess
from pathlib import Path

import pytest

from cluster.local.systemd import cluster_systemd_unit, edge_systemd_unit, notify


@pytest.mark.parametrize("name", ["store", "two words", "50%", "a$HOME", "it's", 'a "quoted" \\ name'])
def test_the_unit_is_valid_for_any_folder(tmp_path: Path, name: str) -> None:
    program, folder = tmp_path / "trilith", tmp_path / name
    shutil.copy("/bin/true", program)
    folder.mkdir()
    file = tmp_path / "trilith.service"
    file.write_text(cluster_systemd_unit(str(program), str(folder), "root", [Path("/mnt/a-1/ü b"), folder / "meta-1"]))
    lines = file.read_text().splitlines()
    assert {r"After=mnt-a\x2d1.mount", r"After=mnt-a\x2d1-\xc3\xbc\x20b.mount"} <= {*lines}
    assert {f"{key}=CAP_NET_BIND_SERVICE" for key in ("AmbientCapabilities", "CapabilityBoundingSet")} <= {*lines}
    assert ["mnt" in line for line in lines if line.startswith("Requires")] == [False]
    line = ["systemd-analyze", "verify", "--man=no", file]
    done = subprocess.run(line, capture_output=True, text=True, check=False)
    ours = [line for line in done.stderr.splitlines() if "trilith" in line]
    assert (done.returncode, ours) == (0, [])
    assert "\nOOMPolicy=continue\n" in file.read_text(), "one killed process must not stop the others"


def test_only_the_unit_of_an_edge_forbids_the_call_that_opens_cached_files():
    """RestrictSUIDSGID= cannot see the mode of openat2, and so refuses the whole call."""
    units = (
        cluster_systemd_unit("/bin/trilith", "/srv/a", "a"),
        edge_systemd_unit("/bin/trilith", "/srv/a", "a", (), low_port=False),
    )
    assert ["RestrictSUIDSGID=yes" in one.splitlines() for one in units] == [False, True]


@pytest.mark.parametrize("abstract", [False, True])
def test_the_service_manager_is_told(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, abstract: bool) -> None:
    path = f"{tmp_path}/notify"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("\0" + path[1:] if abstract else path)
        monkeypatch.setenv("NOTIFY_SOCKET", "@" + path[1:] if abstract else path)
        notify("READY=1")
        assert manager.recv(100) == b"READY=1"
    notify("STOPPING=1")  # nobody listens any more
    monkeypatch.delenv("NOTIFY_SOCKET")
    notify("READY=1")
