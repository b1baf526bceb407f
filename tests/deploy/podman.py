"""Podman apart from the machine's own containers, for a machine that has no registry. It needs root.

All runs of the tests build into one store of images below `.clients`, one at a time. Each run reads that store, and has
its own containers, volumes, mounts and network. So a test can publish a fixed port.
"""

import os
import signal
import subprocess
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.deploy import debian
from tests.deploy.engine import Base
from tests.polling import block_until

_IMAGES = debian.CACHE / "images"
_LIMITS = ["nofile=4096:4096", "nproc=4096:4096"]  # Podman's defaults may exceed the hard limits


@contextmanager
def isolated(folder: Path):
    """Yields the command line of a new Podman. Meanwhile this thread and its new children are in Podman's network."""
    _once("store", lambda: _run_builder("images", "--quiet"))  # creates the store
    script = "mount -t tmpfs none /run; ip link set lo up; echo ready; exec cat"
    line = ["unshare", "--net", "--mount", "sh", "-ec", script]
    with subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"ready\n"
        with (
            _ending_processes_in(Path(f"/proc/{holder.pid}/ns/mnt")),
            Path(f"/proc/{holder.pid}/ns/net").open() as network,
            debian.in_network(network.fileno()),
        ):
            yield ["nsenter", f"--target={holder.pid}", "--mount", "--net", *_configured(folder, "/run/pod", _IMAGES)]


@contextmanager
def _ending_processes_in(mount_namespace: Path):
    """After the context, kill the processes in Podman's mount namespace, and wait until they have ended.

    When a container ends, its monitor (conmon) starts `podman container cleanup`, for which no command waits. On a busy
    machine that process may start so late that it creates the store again while the folder is being removed.
    """

    def kill_remaining() -> list[int]:
        found = []
        for link in Path("/proc").glob("[0-9]*/ns/mnt"):
            with suppress(OSError):  # the process has ended
                if os.path.samestat(link.stat(), os.fstat(namespace.fileno())):
                    found.append(int(link.parts[2]))
                    os.kill(found[-1], signal.SIGKILL)
        return found

    with mount_namespace.open() as namespace:  # while it is open, no other namespace can get its number
        try:
            yield
        finally:
            block_until(kill_remaining, lambda found: not found)


def base(checkout: Path = debian.ROOT) -> Base:
    """The Debian tree as an image, with the packages that a checkout needs.

    As in Python's official image, `python3` is not Debian's Python, but has the version that the Dockerfile names.
    """
    version = debian.python_of_image(checkout)
    name = f"localhost/{debian.tree().parent.name}:{version}"

    def import_tree() -> None:
        line = ["tar", "-cC", debian.tree(), ".", "-C", debian.python_for_tree(version).parents[1], "./opt/python"]
        with subprocess.Popen(line, stdout=subprocess.PIPE) as tar:
            path = "--change=ENV PATH=/opt/python/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
            _run_builder("import", path, "-", name, stdin=tar.stdout)

    _once(debian.digest(name), import_tree)
    mounts = [f"--volume={folder}:{inside}:ro" for inside, folder in debian.sources(checkout).items()]
    limits = [f"--ulimit={limit}" for limit in _LIMITS]
    return Base(name, ["--pull-never", "--network=host", f"--build-arg=BASE={name}", *mounts, *limits], mounts)


def build(name: str, checkout: Path, options: list[str]) -> None:
    """Build an image on the Debian tree, unless the store has an image of this name."""
    below = base(checkout)
    words = ["build", "--format=docker", *below.build_options, *options, checkout]
    _once(debian.digest(below.name, name), lambda: _run_builder(*words))


def _once(digest: str, add_image) -> None:
    if not (stamp := _IMAGES / f"built-{digest}").exists():  # no wait for the build of another run
        with debian.locked("images"):
            if not stamp.exists():
                add_image()
                stamp.touch()


def _run_builder(*words, stdin=None) -> None:
    """Run the Podman that writes to the shared store.

    It locks the layers before the images, but a Podman 4 that creates a container from that store locks them in the
    opposite order. To prevent a deadlock, the builder gets a lock of its own for the images. The content of a lock file
    changes with each write, which makes a running Podman reload the images.
    """
    shared, own = _IMAGES / "store/overlay-images/images.lock", _IMAGES / "builder.lock"
    shared.parent.mkdir(parents=True, exist_ok=True)
    shared.touch(), own.touch()
    script = 'mount --bind "$0" "$1"; shift; exec "$@"'
    podman = _configured(_IMAGES, f"/run/trilith-{debian.digest(_IMAGES)}")
    line = ["unshare", "--net", "--mount", "sh", "-ec", script, own, shared, *podman, *words]
    subprocess.run(line, stdin=stdin, check=True)
    shared.write_bytes(own.read_bytes())


def _configured(folder: Path, run: str, *others: Path) -> list[str]:
    """The command line of a Podman that keeps its state in `folder` and `run`, and sees the images of `others`."""
    folder.mkdir(exist_ok=True)
    (folder / "containers.conf").write_text(f"""
        [containers]
        default_ulimits = {_LIMITS}
        http_proxy = false
        log_driver = "k8s-file"
        [network]
        network_backend = "netavark"
        network_config_dir = "{folder}/networks"
        [engine]
        runtime = "runc"  # crun does not support hybrid cgroups
        cgroup_manager = "cgroupfs"
        events_logger = "file"
        lock_type = "file"
        tmp_dir = "{run}/engine"
    """)
    (folder / "storage.conf").write_text(f"""
        [storage]
        driver = "overlay"
        graphroot = "{folder}/store"
        runroot = "{run}/store"
        [storage.options]
        additionalimagestores = {[f"{other}/store" for other in others]}
    """)
    files = [f"CONTAINERS_CONF={folder}/containers.conf", f"CONTAINERS_STORAGE_CONF={folder}/storage.conf"]
    return ["env", "TMPDIR=/var/tmp", *files, "podman"]
