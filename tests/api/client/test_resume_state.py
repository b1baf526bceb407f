"""The state of an interrupted upload: one per file and target, used by one process at a time."""

import os
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from cluster.errors import Refused
from trilith._client import resume_state
from trilith._client.names import Name
from trilith._client.resume_state import UploadState

ENDPOINT = "http://127.0.0.1:9000"
X = Name("box", "x")
STATE = UploadState(ENDPOINT, "box", "x", "/f", {"Content-Type": "text/plain"}, 10, 20, "id", 5)


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    return tmp_path / "trilith" / "uploads"


def test_the_state_is_read_again_and_only_its_owner_has_access(folder: Path) -> None:
    with resume_state.open_resume_file(ENDPOINT, X, Path("/f")) as kept:
        assert kept.read() is None
        kept.write(msgspec.structs.replace(STATE, file="a much longer name"))
        kept.write(STATE)
    with resume_state.open_resume_file(ENDPOINT, X, Path("/f")) as kept:
        assert kept.read() == STATE
    (file,) = folder.iterdir()
    assert (file.stat().st_mode & 0o777, folder.stat().st_mode & 0o777) == (0o600, 0o700)


def test_without_a_state_there_is_no_file(folder: Path) -> None:
    with resume_state.open_resume_file(ENDPOINT, X, Path("/f")):
        pass
    assert list(folder.iterdir()) == []
    with resume_state.open_resume_file(ENDPOINT, X, Path("/f")) as kept:
        kept.write(STATE)
        kept.clear()
        assert kept.read() is None
    assert list(folder.iterdir()) == []


@pytest.mark.parametrize(
    ("endpoint", "name", "file"),
    [
        ("http://127.0.0.1:9001", X, "/f"),
        (ENDPOINT, Name("box", "y"), "/f"),
        (ENDPOINT, Name("boxx", ""), "/f"),
        (ENDPOINT, X, "/g"),
        (ENDPOINT, X, os.fsdecode(b"/\xff")),
    ],
)
def test_each_endpoint_bucket_key_and_file_has_its_own_state(
    folder: Path, endpoint: str, name: Name, file: str
) -> None:
    with (
        resume_state.open_resume_file(ENDPOINT, X, Path("/f")) as kept,
        resume_state.open_resume_file(endpoint, name, Path(file)) as other,
    ):
        kept.write(STATE)
        assert other.read() is None


def test_all_paths_of_a_file_have_the_same_state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "f").touch()
    (tmp_path / "link").symlink_to("f")
    with resume_state.open_resume_file(ENDPOINT, X, tmp_path / "f") as kept:
        kept.write(STATE)
    monkeypatch.chdir(tmp_path)
    for name in ("f", "link", "../" + tmp_path.name + "/f"):
        with resume_state.open_resume_file(ENDPOINT, X, Path(name)) as kept:
            assert kept.read() == STATE


@pytest.mark.parametrize(
    "raw",
    [
        b"",
        b"{",
        b"\xff\xfe",
        b"[]",
        msgspec.json.encode(STATE)[:-3],
        msgspec.json.encode(msgspec.structs.replace(STATE, part_bytes=0)),
        b'{"endpoint": "e"}',
    ],
)
def test_an_invalid_state_is_ignored(folder: Path, raw: bytes) -> None:
    with resume_state.open_resume_file(ENDPOINT, X, Path("/f")) as kept:
        kept.write(STATE)
    (file,) = folder.iterdir()
    file.write_bytes(raw)
    with resume_state.open_resume_file(ENDPOINT, X, Path("/f")) as kept:
        assert kept.read() is None


@pytest.mark.slow
def test_another_process_is_refused_while_the_state_is_open() -> None:
    program = (
        "from pathlib import Path\n"
        "from trilith._client import resume_state\n"
        "from trilith._client.names import Name\n"
        f"with resume_state.open_resume_file({ENDPOINT!r}, Name('box', 'x'), Path('/f')):\n"
        "    pass\n"
    )

    def other() -> str:
        done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
        return done.stderr

    with resume_state.open_resume_file(ENDPOINT, X, Path("/f")):
        assert "is being stored as box/x by another process" in other()
        with pytest.raises(Refused), resume_state.open_resume_file(ENDPOINT, X, Path("/f")):
            pass
    assert other() == ""


def test_the_folder_is_that_of_the_xdg_specification(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "/home/ann")
    for base, expected in (
        ("/var/state", "/var/state"),
        ("", "/home/ann/.local/state"),
        ("relative", "/home/ann/.local/state"),
    ):
        monkeypatch.setenv("XDG_STATE_HOME", base)
        assert resume_state.uploads_folder() == Path(expected, "trilith", "uploads")
