"""A large upload is resumed and complete after the client, or all processes of the cluster, were killed."""

import subprocess
from pathlib import Path

import pytest

from tests.clients.environments import environment
from tests.clients.files import LARGE, digest, large_file
from tests.clients.programs import Programs
from tests.clients.scenarios.steps import MIB, new_name

pytestmark = [pytest.mark.clients, pytest.mark.parametrize("size", LARGE)]


class ResumableUpload:
    """A client that uploads a file in parts, one after another, and resumes when it is started again."""

    def __init__(self, programs: Programs, size: int) -> None:
        self.parts = size // (16 * MIB)
        self._programs = programs
        self._python = environment("aws")
        self._aws = self._python.with_name("aws")
        self._bucket = new_name("resume")
        self._file = large_file(programs.folder / "file", size)
        self.aws("mb", f"s3://{self._bucket}")

    def aws(self, *arguments: str | Path) -> str:
        """Run `aws s3`."""
        endpoint = self._programs.store.access.endpoint
        return self._programs(self._aws, "--endpoint-url", endpoint, "s3", *arguments, timeout_s=300)

    def start(self) -> subprocess.Popen[str]:
        """Start the upload, or resume it."""
        return self._programs.start_scenario(self._python, "resume", str(self._file), self._bucket, "key")

    def check(self) -> None:
        """Check that the object has the file's bytes."""
        target = self._programs.folder / "down"
        self.aws("cp", f"s3://{self._bucket}/key", target)
        assert digest(target) == digest(self._file)


def wait_for(client: subprocess.Popen[str], line: str) -> None:
    """Read the client's output until this line."""
    assert client.stdout is not None
    lines: list[str] = []
    while not lines or lines[-1] != f"{line}\n":
        lines.append(client.stdout.readline())
        assert lines[-1], f"the client ended: {''.join(lines)}"


def test_an_upload_is_resumed_after_its_client_was_killed(programs: Programs, size: int) -> None:
    upload = ResumableUpload(programs, size)
    with upload.start() as client:
        wait_for(client, f"sent {upload.parts // 2}")
        client.kill()
    with upload.start() as client:
        output, _ = client.communicate(timeout=300)
        present = int(output.split()[2])
        assert present >= upload.parts // 2, output
        assert output.count("sent ") == upload.parts - present
        assert client.returncode == 0, output
    upload.check()


def test_an_upload_is_resumed_after_all_processes_of_the_cluster_were_killed(programs: Programs, size: int) -> None:
    upload = ResumableUpload(programs, size)
    with upload.start() as client:
        wait_for(client, f"sent {upload.parts // 2}")
        killed = programs.store.kill_all_members()
        programs.store.start(killed)
        first, _ = client.communicate(timeout=300)
    if client.returncode != 0:  # it gave up before the cluster was ready again
        with upload.start() as client:
            output, _ = client.communicate(timeout=300)
            assert int(output.split()[2]) >= upload.parts // 2, first + output
            assert client.returncode == 0, first + output
    upload.check()
