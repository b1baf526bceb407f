"""Builds and runs the Containerfile without a container engine or a registry.

The base image is this machine's /usr and Python, which stay unchanged: a build writes to a layer above /usr, and
`apt-get install` only checks that this machine has the packages. A container has its own root, mounts and processes,
and no network but that of its test host. An instruction that is not implemented here fails the test.
"""

import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from tests.polling import block_until

ROOT = Path(__file__).parents[3]
WAIT_S = 600

_NAMESPACES = ("--mount", "--uts", "--ipc", "--pid", "--cgroup")


@dataclass
class Image:
    """The files of a stage, its environment, and its other instructions by name."""

    root: Path
    environment: dict[str, str]
    settings: dict[str, str] = field(default_factory=lambda: {"USER": "0"})

    def words(self, instruction: str) -> list[str]:
        """The command of ENTRYPOINT, CMD or HEALTHCHECK."""
        text = self.settings[instruction]
        return json.loads(text[text.index("[") :])

    def as_user(self, *command: str) -> list[str]:
        """A command with the user and the environment of the image."""
        user, variables = self.settings["USER"], map("=".join, self.environment.items())
        return ["setpriv", "--reuid", user, "--regid", user, "--clear-groups", "env", "-i", *variables, *command]

    def command_line(
        self, command: Sequence[str], mounts: Mapping[str, Path], hostname: str = "build", *, builds: bool = False
    ) -> list[str]:
        """Runs a command as the first process of a new container. `mounts` are by their paths inside."""
        steps = [["hostname", hostname], ["mount", "--bind", str(self.root), str(self.root)], ["cd", str(self.root)]]
        layers = "lowerdir=/usr,upperdir=layer/usr,workdir=layer/work" if builds else "lowerdir=layer/usr:/usr"
        steps.append(["mount", "-t", "overlay", "-o", layers, "none", "usr"])
        base = {} if Path(sys.base_prefix).is_relative_to("/usr") else {sys.base_prefix: Path(sys.base_prefix)}
        devices = {f"/dev/{name}": Path("/dev", name) for name in ("null", "zero", "full", "random", "urandom", "tty")}
        steps += [["mount", "-t", "tmpfs", "none", name] for name in ("tmp", "run", "dev")]
        steps += [["mkdir", "-m", "1777", "dev/shm", "dev/pts"], ["ln", "-s", "pts/ptmx", "dev/ptmx"]]
        for inside, source in {**base, **devices, **mounts}.items():
            steps.append(["mkdir", "-p", f".{inside if source.is_dir() else Path(inside).parent}"])
            steps.append(["touch", f".{inside}"])
            steps.append(["mount", "-o", "bind,ro" if inside in base else "bind", str(source), f".{inside}"])
        steps += [["mount", "-t", "proc", "none", "proc"], ["mount", "-o", "bind,ro", "proc/sys", "proc/sys"]]
        steps += [["pivot_root", ".", "mnt"], ["umount", "--lazy", "/mnt"], ["exec", *self.as_user(*command)]]
        return ["unshare", *_NAMESPACES, "--kill-child", "sh", "-ec", "\n".join(map(shlex.join, steps))]


@dataclass
class Container:
    """A running container; `process` is the parent of its first process."""

    image: Image
    process: subprocess.Popen[bytes]

    def _first(self) -> int:
        """The id of its first process, once that has its root."""
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children")

        def inside() -> list[str]:
            assert self.process.poll() is None, "the container has ended"
            return [pid for pid in children.read_text().split() if self.image.root.samefile(f"/proc/{pid}/root")]

        return int(block_until(inside)[0])

    def run(self, *command: str, given: str = "") -> str:
        """Run another command inside, and return its output. Raises CalledProcessError."""
        line = ["nsenter", "--target", str(self._first()), *_NAMESPACES, "--net", *self.image.as_user(*command)]
        return subprocess.run(line, input=given, stdout=subprocess.PIPE, text=True, check=True, timeout=WAIT_S).stdout

    def retry(self, *command: str, given: str = "") -> str:
        """Repeat a command until it succeeds."""
        run = partial(self.run, *command, given=given)
        return block_until(run, lambda _: True, retried=(subprocess.CalledProcessError,), timeout_s=WAIT_S)

    def stop(self) -> int:
        """Send the signal of the image; returns the exit code."""
        os.kill(self._first(), signal.Signals[self.image.settings["STOPSIGNAL"]])
        return self.process.wait(WAIT_S)


@contextmanager
def running(image: Image, line: Sequence[str]) -> Iterator[Container]:
    """The container that a command line starts. All its processes are killed afterwards."""
    with subprocess.Popen(line, stdin=subprocess.DEVNULL) as process:
        container = Container(image, process)
        try:
            yield container
        finally:
            if process.poll() is None:  # --kill-child has no effect after a change of the user
                os.kill(container._first(), signal.SIGKILL)


def build(folder: Path, wheels: Path) -> dict[str, Image]:
    """The stages of the Containerfile by their names; the last has none. pip finds its packages in `wheels`."""
    stages: dict[str, Image] = {}
    for line in (ROOT / "Containerfile").read_text().replace("\\\n", "").splitlines():
        rest = line.partition(" ")[2]
        match line.split():
            case [] | ["#" | "ARG", *_]:
                pass
            case ["FROM", "${BASE}", *name]:
                image = stages[name[-1] if name else ""] = _base(Path(tempfile.mkdtemp(dir=folder)))
            case ["FROM", parent, *name]:
                image = stages[name[-1] if name else ""] = deepcopy(stages[parent])
                image.root = Path(tempfile.mkdtemp(dir=folder))
                subprocess.run(["cp", "-aT", stages[parent].root, image.root], check=True)
            case ["RUN", "apt-get", *_]:
                packages = rest.partition("--no-install-recommends")[2].partition("&&")[0].split()
                subprocess.run(["dpkg", "--status", *packages], stdout=subprocess.DEVNULL, check=True)
            case ["COPY", ".", target]:
                _copy_context(image.root / target[1:])
            case ["COPY", stage, source, target]:
                origin = stages[stage.removeprefix("--from=")].root / source[1:]
                shutil.copytree(origin, image.root / target[1:], symlinks=True, copy_function=os.link)
            case ["RUN", *_]:
                command = ["env", "PIP_NO_INDEX=1", "PIP_FIND_LINKS=/run/wheels", "sh", "-c", rest]
                subprocess.run(
                    ["unshare", "--net", *image.command_line(command, {"/run/wheels": wheels}, builds=True)], check=True
                )
            case ["ENV", *pairs]:
                path = image.environment["PATH"]
                image.environment.update(pair.replace("$PATH", path).split("=", 1) for pair in pairs)
            case ["USER" | "VOLUME" | "EXPOSE" | "STOPSIGNAL" | "HEALTHCHECK" | "ENTRYPOINT" | "CMD" as word, *_]:
                image.settings[word] = rest
            case _:
                raise NotImplementedError(line)
    return stages


def _base(root: Path) -> Image:
    root.chmod(0o755)
    for name in (
        "etc",
        "dev",
        "mnt",
        "proc",
        "run",
        "sys/fs/cgroup",
        "tmp",
        "var/tmp",
        "usr",
        "layer/usr",
        "layer/work",
    ):
        (root / name).mkdir(parents=True)
    for name in ("bin", "sbin", "lib", "lib64"):
        (root / name).symlink_to(f"usr/{name}")
    (root / "etc/passwd").write_text("root:x:0:0::/root:/bin/sh\n")
    (root / "etc/group").write_text("root:x:0:\n")
    (root / "etc/login.defs").write_text("USERGROUPS_ENAB yes\n")
    (root / "etc/hosts").write_text("127.0.0.1 localhost\n")
    return Image(root, {"PATH": f"{sys.base_prefix}/bin:/usr/sbin:/usr/bin"})


def _copy_context(target: Path) -> None:
    """Copy what .containerignore lets through."""
    first, *allowed, last = (ROOT / ".containerignore").read_text().split()
    assert (first, last) == ("*", "**/__pycache__")
    target.mkdir()
    for name in (rule.removeprefix("!") for rule in allowed):
        if (ROOT / name).is_dir():
            shutil.copytree(ROOT / name, target / name, ignore=shutil.ignore_patterns("__pycache__"))
        else:
            shutil.copy(ROOT / name, target)
