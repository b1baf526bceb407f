"""Containers, volumes and projects of Docker's Compose, on Podman or Docker."""

import hashlib
import itertools
import json
import os
import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import botocore.session
from botocore.config import Config

from tests.deploy.debian import ROOT, build_file, digest
from tests.load import load_in_threads
from tests.manual import steps
from tests.manual import words as words_of
from tests.polling import block_until
from tests.probe.transcripts import Terminal

WAIT_S = 600
"""Only ends a test that would hang."""

_numbers = itertools.count(1)


class Failed(Exception):
    """A command has failed. The text has its exit code and all its output."""


def call(*line, given: str = "", environment: Mapping[str, str] = {}, merged: bool = False, timeout_s=WAIT_S) -> str:
    """Run a command and return its output, if `merged` with its standard error. Raises Failed."""
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT if merged else subprocess.PIPE}
    variables = {**os.environ, **environment}
    done = subprocess.run(line, input=given, env=variables, text=True, timeout=timeout_s, check=False, **pipes)
    if done.returncode:
        raise Failed(f"{' '.join(map(str, line))}\nexit code {done.returncode}\n{done.stdout}{done.stderr or ''}")
    return done.stdout


def repeated(attempt: Callable[[], str]) -> str:
    """The output of the first attempt that does not raise Failed. Each starts several processes, so a pause follows."""

    def look() -> str:
        try:
            return attempt()
        except Failed:
            time.sleep(1)
            raise

    return block_until(look, lambda _: True, retried=(Failed,), timeout_s=WAIT_S)


def s3_client(url: str, access_key: str, secret_key: str, **config):
    """A client of botocore. It repeats no request, unless `config` has `retries`."""
    defaults = {"retries": {"total_max_attempts": 1}, "proxies": {}, "read_timeout": WAIT_S}
    keys = {"aws_access_key_id": access_key, "aws_secret_access_key": secret_key}
    options = Config(signature_version="s3v4", **defaults | config)
    return botocore.session.Session().create_client("s3", "us-east-1", endpoint_url=url, config=options, **keys)


@dataclass
class Base:
    """The base image, and the options with which a build or a container on that image can install packages."""

    name: str
    build_options: list[str]
    run_options: list[str]


@dataclass
class Engine:
    """A container engine. `removals` removes what its methods create."""

    line: list[str]
    environment_of_compose: dict[str, str]
    build: Callable[[str, Path, list[str]], object]
    base: Callable[[], Base]
    removals: ExitStack

    def __call__(self, *words, **options) -> str:
        """Run a command of the engine, as `call` does. Paths must be absolute."""
        return call(*self.line, *words, **options)

    @property
    def is_podman(self) -> bool:
        return self.line[-1] == "podman"

    @property
    def locked_down(self) -> list[str]:
        """The options for a container with no privileges, no writable /tmp and an unchanged /etc/passwd."""
        as_docker = ["--passwd=false", "--read-only-tmpfs=false"] if self.is_podman else []
        return ["--read-only", "--cap-drop=ALL", "--security-opt=no-new-privileges", *as_docker]

    def image(self, target: str = "", checkout: Path = ROOT) -> str:
        """Build a target of a checkout's Dockerfile, and return the name of the image."""
        name = f"localhost/trilith-test:{target or 'default'}-{_digest_of_context(checkout)}"
        self.build(name, checkout, [f"--tag={name}", f"--target={target}", f"--file={build_file(checkout)}"])
        return name

    def image_of_page(self, page: str, place: str) -> str:
        """Run the `docker build` with which a block of the manual begins, and return the test's name for the image."""
        command = steps(page, place)[0].command
        *options, _tag, context = words_of(command)[2:]
        name = f"localhost/trilith-test:manual-{digest(command)}-{_digest_of_context(ROOT)}"
        self.build(name, ROOT / context, [*options, name])
        return name

    def volume(self) -> str:
        """The name of a new volume."""
        return self._create("volume")

    def network(self) -> str:
        """The name of a new network, in which containers find each other by name."""
        return self._create("network")

    def _create(self, kind: str) -> str:
        self(kind, "create", name := _new_name())
        self.removals.callback(self, kind, "rm", "--force", name)
        return name

    def start(self, *words) -> Container:
        """Start a container in the background. The words are options of `docker run`, the image and its command."""
        container = Container(self, _new_name())
        self.removals.callback(container.remove)
        self("run", "--detach", "--pull=never", f"--name={container.name}", *words)
        return container

    def run(self, *words, **options) -> str:
        """Run a container to its end, as `call` does."""
        self.removals.callback(Container(self, name := _new_name()).remove)
        return self("run", "--rm", "--interactive", "--pull=never", f"--name={name}", *words, **options)

    def compose(self, file: Path, folder: Path, image: str, **variables: str) -> Compose:
        """A project that has not started. All its services use `image`, and its relative paths begin at `folder`."""
        project = Compose(self, file, folder, variables)
        for service in project("config", "--services").split():
            project.override(service, image=image)
        self.removals.callback(project.remove)
        return project


@dataclass
class Container:
    """A container, running or not."""

    engine: Engine
    name: str

    def run(self, *command: str, given: str = "") -> str:
        """Run another command inside, and return its output. Raises Failed."""
        return self.engine("exec", *(["--interactive"] if given else []), self.name, *command, given=given)

    def retry(self, *command: str, given: str = "") -> str:
        """Repeat a command until it succeeds. Fails if the container ends."""

        def attempt() -> str:
            assert self.inspect()["State"]["Running"], f"the container has ended:\n{self.logs()}"
            return self.run(*command, given=given)

        return repeated(attempt)

    def wait_healthy(self) -> None:
        """Repeat its health check until the check passes. Without systemd, Podman schedules no checks."""
        kind, *check = self.inspect()["Config"]["Healthcheck"]["Test"]
        repeat = ("sh", "-c", 'until "$@"; do sleep 0.5; done', "sh")  # each command of the engine costs more
        self.run(*repeat, *(check if kind == "CMD" else ["sh", "-c", " ".join(check)]))

    def url(self, port: int = 9000) -> str:
        """The URL at which the test reaches a published port."""
        return f"http://127.0.0.1:{self.inspect()['NetworkSettings']['Ports'][f'{port}/tcp'][0]['HostPort']}"

    def inspect(self) -> dict:
        return json.loads(self.engine("container", "inspect", self.name))[0]

    def logs(self) -> str:
        return self.engine("logs", self.name, merged=True)

    def stop(self) -> int:
        """Send the stop signal, and return the exit code."""
        self.engine("stop", "-t", "120", self.name)
        return self.inspect()["State"]["ExitCode"]

    def remove(self) -> None:
        """Remove it if it exists. pytest shows its log if the test has failed."""
        with suppress(Failed):
            sys.stderr.write(f"The log of {self.name}:\n{self.logs()}")
            self.engine("kill", self.name)
        self.engine("rm", "--force", "--volumes", self.name)


class Compose:
    """A project of Docker's Compose. The engine calls its volume `data` `NAME_data`."""

    def __init__(self, engine: Engine, file: Path, folder: Path, variables: dict[str, str]) -> None:
        self.name = _new_name()
        self.variables = variables
        self._engine = engine
        self._folder = folder
        self._services: dict[str, dict] = {}
        self._overrides = folder / f"{self.name}.json"
        self._overrides.write_text('{"services": {}}')
        self._line = ["docker-compose", "-p", self.name, "--project-directory", folder, "-f", file]

    def __call__(self, *words: str, **options) -> str:
        """Run a command of Compose, as `call` does."""
        environment = self._engine.environment_of_compose | self.variables
        return call(*self._line, "-f", self._overrides, *words, environment=environment, **options)

    def override(self, service: str, **keys) -> None:
        """Set keys of a service for the next `up`, as `compose.override.yaml` does."""
        self._services.setdefault(service, {}).update(keys)
        self._overrides.write_text(json.dumps({"services": self._services}))

    def up(self, *words: str) -> None:
        """Start all services, or the named ones. This does not wait for their health."""
        self("up", "--detach", "--no-build", "--pull=never", *words)

    @contextmanager
    def terminal(self) -> Iterator[Terminal]:
        """A terminal in the project's folder, in which `docker compose` acts on this project.

        Without systemd, Podman schedules no health checks, so a thread runs them for `up --wait`.
        """

        def check_health(_number: int) -> None:
            for service in [*self._services] if self._engine.is_podman else []:
                with suppress(Failed):
                    self._engine("healthcheck", "run", self.container(service).name)

        replace = {"docker compose": shlex.join(map(str, [*self._line, "-f", self._overrides]))}
        with (
            load_in_threads(check_health, pause_s=2),
            Terminal(self._folder, replace, env=self._engine.environment_of_compose | self.variables) as terminal,
        ):
            yield terminal

    def container(self, service: str) -> Container:
        return Container(self._engine, f"{self.name}-{service}-1")

    def remove(self) -> None:
        for service in self("ps", "--all", "--services").split():
            self.container(service).remove()
        self("down", "--volumes")


def _new_name() -> str:
    return f"trilith-test-{os.getpid()}-{next(_numbers)}"


def _digest_of_context(checkout: Path) -> str:
    """Changes with each file that a build reads."""
    allowed = [rule[1:] for rule in (ROOT / ".dockerignore").read_text().split() if rule.startswith("!")]
    digest = hashlib.sha256()
    for top in (checkout / name for name in (build_file(checkout).name, *allowed)):
        for file in sorted([top, *top.rglob("*")]):
            if file.is_file() and not {"__pycache__", "helm"} & set(file.relative_to(checkout).parts):
                digest.update(bytes(file.relative_to(checkout)) + file.read_bytes())
    return digest.hexdigest()[:12]
