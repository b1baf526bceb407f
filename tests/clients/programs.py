"""Runs client programs like a user: with keys in the environment, and with their own home and working folder."""

import os
import subprocess
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from tests.clients.environments import FOLDER, environment
from tests.clients.scenarios.steps import new_name
from tests.clients.store import Store
from tests.driver import TRILITH

_REPOSITORY = FOLDER.parent.parent

TIMEOUT_S = 400
"""Only a program that hangs should reach this. On a busy machine a scenario can take over two minutes."""


class Programs(ExitStack):
    """Runs programs in the test's folder."""

    def __init__(self, store: Store, folder: Path) -> None:
        super().__init__()
        self.store = store
        self.folder = folder
        self.stderr = ""  # standard error of the last program
        self.home = folder / "home"
        self.home.mkdir()
        self.environ = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.home),
            "LANG": "C.UTF-8",
            "AWS_ACCESS_KEY_ID": store.access.access_key,
            "AWS_SECRET_ACCESS_KEY": store.access.secret_key,
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
        }

    def popen(self, *line: str | Path, cwd: Path | None = None) -> subprocess.Popen[str]:
        """Start a program and return immediately; `stdout` of the process has all its output."""
        return subprocess.Popen(
            line,
            cwd=cwd or self.folder,
            env=self.environ,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def start_for_test(self, *line: str | Path, output: Path) -> None:
        """Start a program that serves until the test ends."""
        with output.open("wb") as file:
            environ = self.environ | {"TMPDIR": str(self.home)}
            process = subprocess.Popen(line, cwd=self.folder, env=environ, stdout=file, stderr=file)
        self.enter_context(process)
        self.callback(process.kill)

    def __call__(
        self,
        *line: str | Path,
        refused: str = "",
        given: bytes = b"",
        timeout_s: float = TIMEOUT_S,
        cwd: Path | None = None,
        environ: Mapping[str, str] | None = None,
    ) -> str:
        """Run a program and return its output. It must succeed, or fail with the text `refused` in its output."""
        done = subprocess.run(
            line,
            cwd=cwd or self.folder,
            env={**self.environ, **(environ or {})},
            input=given,
            capture_output=True,
            timeout=timeout_s,
            check=False,
        )
        output, self.stderr = done.stdout.decode(), done.stderr.decode()
        as_expected = (done.returncode != 0 and refused in output + self.stderr) if refused else done.returncode == 0
        assert as_expected, (
            f"{' '.join(map(str, line))} ended with {done.returncode}; expected refusal: {refused!r}\n"
            f"{output}\n{self.stderr}{self.store.logs()}"
        )
        return output

    def trilith(self, *words: str | Path, refused: str = "") -> str:
        """Run a command. It gets the settings of this Python, so that it can be a fork (`tests/forks.py`)."""
        own = {name: value for name, value in os.environ.items() if name.startswith(("PYTHON", "LANG", "LC_", "TZ"))}
        return self(*TRILITH, *words, refused=refused, environ={"LANG": ""} | own)

    def start_scenario(self, python: Path, name: str, *arguments: str) -> subprocess.Popen[str]:
        """Start a scenario and return immediately."""
        scenario = f"tests.clients.scenarios.{name}"
        return self.popen(python, "-m", scenario, self.store.access.endpoint, *arguments, cwd=_REPOSITORY)

    def scenario(self, python: Path, name: str, endpoint: str = "", *, timeout_s: float = TIMEOUT_S) -> str:
        """Run one of the scenarios in a client's environment, by default with HTTP; returns the output."""
        endpoint = endpoint or self.store.access.endpoint
        trusted = str(self.store.ca_cert)
        environ = {"AWS_CA_BUNDLE": trusted, "SSL_CERT_FILE": trusted} if endpoint == self.store.https else {}
        line = (python, "-m", f"tests.clients.scenarios.{name}", endpoint)
        return self(*line, timeout_s=timeout_s, cwd=_REPOSITORY, environ=environ)


class Client:
    """One client program with its first arguments; `make_bucket` and `scheme` are its words for buckets."""

    def __init__(self, programs: Programs, *line: str | Path, make_bucket: str = "mb", scheme: str = "s3://") -> None:
        self.programs = programs
        self.folder = programs.folder
        self.line = line
        self._make_bucket = make_bucket
        self._scheme = scheme

    def __call__(
        self, *arguments: str | Path, refused: str = "", given: bytes = b"", timeout_s: float = TIMEOUT_S
    ) -> str:
        """Run a command; returns its output."""
        return self.programs(*self.line, *arguments, refused=refused, given=given, timeout_s=timeout_s)

    def bucket(self, purpose: str) -> str:
        """Create a bucket; returns its name for this client."""
        name = f"{self._scheme}{new_name(purpose)}"
        self(self._make_bucket, name)
        return name


def s3cmd_client(programs: Programs, settings: str = "") -> Client:
    """`s3cmd` of PyPI, with a configuration file in the home folder."""
    access = programs.store.access
    host = access.endpoint.removeprefix("http://")
    (programs.home / ".s3cfg").write_text(
        f"[default]\naccess_key = {access.access_key}\nsecret_key = {access.secret_key}\n"
        f"host_base = {host}\nhost_bucket = {host}\nuse_https = False\nbucket_location = us-east-1\n{settings}"
    )
    return Client(programs, environment("s3cmd").with_name("s3cmd"), "--no-progress")
