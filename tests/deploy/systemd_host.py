"""A Debian host that systemd boots in systemd-nspawn, with its own network, on an overlay above the cached tree."""

import shlex
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.deploy import debian
from tests.deploy.engine import WAIT_S, Failed, call, repeated
from tests.folders import DISK, short_folder
from tests.manual import Step, typed
from tests.polling import block_until
from tests.stored.releases import extract_source

_ENVIRONMENT = ("env", "-i", "PATH=/usr/sbin:/usr/bin", "HOME=/root", "LANG=C.UTF-8", "DEBIAN_FRONTEND=noninteractive")
_INSTALL = "apt-get update; apt-get install --yes --no-install-recommends"
_ANSWER_YES = "echo 'APT::Get::Assume-Yes true;' > /etc/apt/apt.conf.d/yes"
_BOOT = f"{_INSTALL} systemd systemd-sysv dbus sudo; {_ANSWER_YES}"
_BUILD_RELEASE = f"""
    {_INSTALL} {debian.BUILD_PACKAGES}; "$0" -m venv /opt/build
    bash /mnt/source/.ci/deb/build /opt/build/bin/python /mnt/dist
"""
_PREPARE_CHECKOUT = f"""
    {_INSTALL} sudo; {_ANSWER_YES}; cp -a /mnt/source /checkout; cd /checkout; ln -s /mnt/dist dist
    "$0" -m venv .venv; touch .venv/installed .venv/installed-tools  # the build needs no tools of `make setup`
    .venv/bin/pip wheel --no-deps --wheel-dir dist .
"""


@dataclass
class Host:
    """A booted host. Its first process has this pid."""

    pid: int

    def __call__(self, script: str, user: str = "root") -> str:
        """Run a shell script in the user's home folder, and return all its output. Raises Failed."""
        shell = ["runuser", "-u", user, "--", "bash", "-ec", f"cd; {script}"]
        return call("nsenter", f"--target={self.pid}", "--all", *_ENVIRONMENT, *shell, merged=True)

    def follow(self, steps: list[Step], folder: str = "") -> None:
        """Run commands of the manual in a folder, as the administrator `ann`."""
        self("\n".join(["set -o pipefail", f"cd {folder}", *(typed(step.command) for step in steps)]), "ann")

    def retry(self, script: str) -> str:
        return repeated(lambda: self(script))

    def refusal(self, script: str, user: str = "root") -> str:
        with pytest.raises(Failed) as failed:
            self(script, user)
        assert "Traceback" not in str(failed.value)
        return str(failed.value).partition("\nexit code ")[2]


def build_package(checkout: Path, output: Path, commands: list[Step]) -> None:
    """Build the wheel of a checkout, and with these commands of the manual its package, into a new folder."""
    _build(checkout, output, "\n".join([_PREPARE_CHECKOUT, *(typed(step.command) for step in commands)]))


def _build(checkout: Path, output: Path, script: str) -> None:
    """Run a script in a container of its own, so that the hosts do not get its tools. `$0` is a Python."""
    output.mkdir()
    binds = [f"--bind={output}:/mnt/dist", f"--bind-ro={checkout}:/mnt/source"]
    if (checkout / ".ci/deb/trilith").read_text().startswith("#!/usr/bin/python3"):
        python = "/usr/bin/python3"
        debian.sources(checkout, debian.DEBIAN_PYTHON)
    else:
        python = "/opt/python/bin/python3"
        debian.sources(checkout)
        binds.append(f"--bind-ro={debian.python_for_tree(debian.python_of_image(checkout))}:/opt/python")
    with _container(*binds, "--setenv=DPKG_DEB_COMPRESSOR_TYPE=none") as nspawn:
        subprocess.run([*nspawn, "sh", "-ec", script, python], stdin=subprocess.DEVNULL, check=True)


def package_of_release(commit: str) -> Path:
    """The folder with the package of an earlier release, which is built once for all runs."""
    folder = debian.tree().with_name(f"package-{commit}")
    with debian.locked("package"), short_folder(DISK) as work:
        if not folder.exists():
            extract_source(commit, work / "source")
            _build(work / "source", work / "built", _BUILD_RELEASE)
            shutil.copytree(work / "built", draft := folder.with_suffix(".draft"), dirs_exist_ok=True)
            draft.rename(folder)
    return folder


@contextmanager
def booted(packages: Path) -> Iterator[Host]:
    """A new host that has the folder `packages` at /mnt/dist.

    It has a Python for pip at /mnt/python. That is not the path at which the Debian package was built, so the package
    cannot use those files by mistake.
    """
    python = debian.python_for_tree(debian.python_of_image())
    with _container(f"--bind-ro={packages}:/mnt/dist", f"--bind-ro={python}:/mnt/python") as nspawn:
        call(*nspawn, "sh", "-ec", _BOOT)
        with subprocess.Popen([*nspawn, "--boot"], stdin=subprocess.DEVNULL) as process:
            try:
                host = Host(block_until(lambda: _systemd_below(process.pid), retried=(OSError,)))
                host.retry("systemctl is-active multi-user.target")
                host("useradd --create-home ann; echo 'ann ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/ann")
                yield host
            finally:
                process.terminate()
                process.wait(WAIT_S)


def _systemd_below(pid: int) -> int | None:
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return next((int(one) for one in children if Path(f"/proc/{one}/comm").read_text() == "systemd\n"), None)


@contextmanager
def _container(*options: str) -> Iterator[list[str]]:
    """The command line of systemd-nspawn for a new root. It needs no systemd on this machine."""
    with short_folder(DISK) as folder, ExitStack() as stack:
        groups = [stack.enter_context(_new_cgroup(one / folder.name)) for one in _own_cgroups()]
        script = f"""
            cd {folder}; mkdir -p root upper work; mount -t tmpfs tmpfs /run
            mount -t overlay -o lowerdir={shlex.quote(str(debian.tree()))},upperdir=upper,workdir=work overlay root
            for one in {shlex.join(map(str, groups))}; do mkdir "$one/$$"; echo $$ > "$one/$$/cgroup.procs"; done
            SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 exec systemd-nspawn --quiet --directory=root --machine=localhost \\
              --register=no --keep-unit --console=pipe --link-journal=no --timezone=off --resolv-conf=off \\
              --private-network "$@"
        """
        sources = [f"--bind-ro={source}:{point}" for point, source in debian.sources().items()]
        yield ["unshare", "--mount", "sh", "-ec", script, "sh", *sources, *options]


def _own_cgroups() -> Iterator[Path]:
    """This process's groups in the hierarchies that systemd uses."""
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    for _, point, kind, flags, *_ in map(str.split, Path("/proc/mounts").read_text().splitlines()):
        if kind == "cgroup2" or "name=systemd" in flags:
            yield Path(point + own["" if kind == "cgroup2" else "name=systemd"])


@contextmanager
def _new_cgroup(made: Path) -> Iterator[Path]:
    made.mkdir()
    try:
        yield made
    finally:
        for group, _, _ in made.walk(top_down=False):
            group.rmdir()
