"""A pytest plugin that starts commands and roles as forks of a server, which has imported the product once.

Such a start takes a twentieth of the CPU time. The plugin replaces the call with which `subprocess` creates a process,
so tests need no change. The fork is a real child of its caller: the server forks twice, and the caller adopts the
orphan (prctl(2), PR_SET_CHILD_SUBREAPER). Each fork first forks a server of its own, for the programs that it starts.

A program is executed as usual if a fork could differ from it: with other options or variables for Python, as another
user, or with other mounts. Tests with the marker `bench` or `real_starts` execute all programs. A `guarantee` executes
the commands that serve, such as `up`, and also each program that a command starts.
"""

import atexit
import ctypes
import gc
import importlib
import os
import pickle
import pkgutil
import re
import runpy
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from contextlib import ExitStack
from fcntl import F_DUPFD, fcntl
from functools import partial
from pathlib import Path
from typing import NamedTuple

CHECKOUT = str(Path(__file__).parents[1])

_COMMAND = str(Path(sys.executable).with_name("trilith"))
_MAIN = ([_COMMAND], [sys.executable, "-P", "-m", "api.cli.main"], [sys.executable, "-m", "trilith"])
_SERVING = {"up", "server", "autojoin", "edge"}
_PACKAGES = ("api", "chunkd", "cluster", "metaraft", "trilith")
_NOT_IMPORTED = re.compile(r"windows|completion|ldap|kafka|amqp|nats|exporter|api\.cli\.main$")
"""These modules need an extra or another system, or their import does something."""

_READ_AT_START = ("PYTHON", "LD_", "MALLOC_", "GLIBC_", "LANG", "LC_", "TZ")
_PR_SET_PDEATHSIG, _PR_SET_CHILD_SUBREAPER = 1, 36
_MESSAGE_BYTES_MAX = 1 << 17
_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)

_prctl = ctypes.CDLL(None).prctl
_fork_exec = subprocess._fork_exec
_server = None


class Start(NamedTuple):
    """A program to start. The message also carries its folder, its network and its `descriptors`, in that order."""

    words: list[str]
    environment: dict[str, str]
    descriptors: list[int]
    umask: int
    ignored: list[int]
    new_session: bool
    group: int
    ends_with_parent: bool
    forks_children: bool


class Server:
    """The connection to a fork server, which is a child of this process and ends when the connection closes."""

    def __init__(self, connection, context):
        self.connection, self.context = connection, context
        self.owner, self._lock = os.getpid(), threading.Lock()

    def fork(self, start, descriptors):
        """Returns the id of the new child."""
        with self._lock:
            _prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
            try:
                socket.send_fds(self.connection, [pickle.dumps((self.owner, *start))], descriptors)
                if not (pid := self.connection.recv(32)):
                    raise ChildProcessError("the fork server has ended, or could not prepare the fork")
                return int(pid)
            finally:
                _prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)  # the orphans of other children must go to init


def pytest_runtest_setup(item):
    """Other tests start too few programs to pay for the imports of a server."""
    global _server  # noqa: PLW0603
    markers = {marker.name for marker in item.iter_markers()}
    forks = markers & {"probe", "clients"} and not markers & {"bench", "real_starts", "simulated"}
    if forks and _server is None:
        _server = _start_server()
    _use(partial(_fork_or_exec, forks_servers="guarantee" not in markers) if forks else _fork_exec)


def pytest_unconfigure():
    if _server:
        _server.connection.close()


def _use(function):
    subprocess._fork_exec, subprocess._USE_POSIX_SPAWN = function, False


def _start_server():
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        line = [sys.executable, "-P", "-m", __name__, 4096 * " "]  # free space for the command line of a fork
        os.posix_spawn(sys.executable, line, os.environ, file_actions=[(os.POSIX_SPAWN_DUP2, theirs.fileno(), 0)])
    return Server(ours, _context(os.environ))


def _context(environment):
    """What a fork cannot change."""
    variables = {name: value for name, value in environment.items() if name.startswith(_READ_AT_START) and value}
    path = {*variables.pop("PYTHONPATH", "").split(os.pathsep)} - {"", CHECKOUT}
    return variables, path, os.getresuid(), os.getresgid(), os.readlink("/proc/thread-self/ns/mnt")


def _may_fork(words, forks_servers):
    if any(words[: len(main)] == main for main in _MAIN):
        return forks_servers or _SERVING.isdisjoint(words)
    if words[3:4] == ["api.host"] and not forks_servers:
        return False
    return words[:3] == [sys.executable, "-P", "-m"] and words[3].partition(".")[0] in _PACKAGES


def _fork_or_exec(*given, forks_servers=True):
    """The arguments are those of `_posixsubprocess.fork_exec`."""
    args, _, _, kept, cwd, variables, stdin, _, _, stdout, _, stderr, _, errors, *additional = given
    _, new_session, group, gid, gids, uid, umask, first_step = additional[:8]
    words, network = [*map(os.fsdecode, args)], "/proc/thread-self/ns/net"
    if words[:3] == ["ip", "netns", "exec"] and not Path("/etc/netns", words[3]).exists():
        words, network = words[4:], f"/run/netns/{words[3]}"
    if not (_may_fork(words, forks_servers) and _server.owner == os.getpid()):
        return _fork_exec(*given)
    environment = dict(os.environ if variables is None else (os.fsdecode(one).split("=", 1) for one in variables))
    is_tied = getattr(first_step, "__qualname__", "").startswith("make_parent_death_hook.")
    if (first_step and not is_tied) or (gid, gids, uid) != (None,) * 3 or _context(environment) != _server.context:
        return _fork_exec(*given)
    descriptors = {number: number if own < 0 else own for number, own in enumerate((stdin, stdout, stderr))}
    descriptors |= {number: number for number in kept if number != errors}
    if umask < 0:
        umask = int(re.search(r"Umask:\s*(\d+)", Path("/proc/self/status").read_text())[1], 8)
    ignored = [number for number in _STOP_SIGNALS if signal.getsignal(number) == signal.SIG_IGN]
    start = Start(words, environment, [*descriptors], umask, ignored, new_session, group, is_tied, forks_servers)
    with ExitStack() as stack:
        places = []
        for path, flags in ((cwd or ".", os.O_PATH), (network, os.O_RDONLY)):
            places.append(os.open(path, flags))
            stack.callback(os.close, places[-1])
        return _server.fork(start, [*places, *descriptors.values()])


# ---- in the server and its forks


def _import_product():
    gc.disable()
    importlib.import_module("api.__main__")  # it decides how Quart is imported
    for package in _PACKAGES:
        for found in pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}."):
            if not _NOT_IMPORTED.search(found.name):
                importlib.import_module(found.name)
    importlib.import_module("setproctitle")
    gc.freeze()  # a collection would copy the shared pages
    gc.enable()


def _serve():
    """Fork for each message on standard input, and exit at its end. Returns only in a fork, with the fork's start."""
    for number in _STOP_SIGNALS:  # these are meant for other members of the process group
        signal.signal(number, signal.SIG_IGN)
    with open(os.devnull, "wb") as nothing:  # a reader of the caller's output waits for all who hold it
        os.dup2(nothing.fileno(), 1)
        os.dup2(nothing.fileno(), 2)
    connection = socket.socket(fileno=0)
    while True:
        message, descriptors, _, _ = socket.recv_fds(connection, _MESSAGE_BYTES_MAX, 64)
        if not message:
            os._exit(0)
        if (between := os.fork()) == 0:
            between = os.getpid()
            if os.fork():
                os._exit(0)
            while os.getppid() == between:
                time.sleep(0.001)
            try:
                caller, *fields = pickle.loads(message)
                if os.getppid() != caller:  # nobody would end this process
                    raise ChildProcessError("the caller was interrupted before it could adopt the fork")
                _become(start := Start(*fields), connection, *descriptors)
            except OSError:
                connection.send(b"")
                raise
            return start
        os.waitpid(between, 0)
        for descriptor in descriptors:
            os.close(descriptor)


def _become(start, connection, folder, network, *descriptors):
    """Give this process what an exec would have given it, and then tell the caller its id."""
    if start.new_session:
        os.setsid()
    elif start.group >= 0:
        os.setpgid(0, start.group)
    if start.ends_with_parent:
        _prctl(_PR_SET_PDEATHSIG, signal.SIGTERM, 0, 0, 0)
    if not os.path.samestat(os.fstat(network), os.stat("/proc/self/ns/net")):
        os.setns(network, os.CLONE_NEWNET)
    os.fchdir(folder)
    os.umask(start.umask)
    for number in _STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN if number in start.ignored else signal.SIG_DFL)
    sys.modules["setproctitle"].setproctitle(" ".join(start.words))
    connection.send(b"%d" % os.getpid())
    connection.detach()
    moved = [fcntl(descriptor, F_DUPFD, max(start.descriptors) + 1) for descriptor in descriptors]
    for descriptor, number in zip(moved, start.descriptors, strict=True):
        os.dup2(descriptor, number)
    _close_all_but(start.descriptors)
    os.environ.clear()
    os.environ.update(start.environment)


def _close_all_but(kept):
    for descriptor in {*map(int, os.listdir("/proc/self/fd"))}.difference(kept):
        os.closerange(descriptor, descriptor + 1)  # the descriptor of the listing is closed already


def _run(start):
    """Run the program as Python does, and return its exit code."""
    if signal.SIGINT not in start.ignored:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    for number, name in enumerate(("stdin", "stdout")):  # the old objects know the kind of the server's files
        old = getattr(sys, name)
        new = open(number, old.mode, encoding=old.encoding, errors=old.errors, closefd=False)  # noqa: SIM115
        vars(sys).update({name: new, f"__{name}__": new})
    tempfile.tempdir = None
    sys.modules["api.steward.host_sync.restarts"]._STARTED = (
        time.time(),
        time.monotonic(),
    )  # else it restarts for earlier changes of settings
    try:
        if start.words[0] == _COMMAND:
            sys.orig_argv, sys.argv = [sys.executable, *start.words], start.words
            runpy.run_path(_COMMAND, run_name="__main__")
        else:
            sys.orig_argv, sys.argv = start.words, start.words[start.words.index("-m") + 1 :]
            name = sys.argv[0]
            sys.modules.pop(f"{name}.__main__" if f"{name}.__main__" in sys.modules else name, None)
            runpy.run_module(name, run_name="__main__", alter_sys=True)
    except SystemExit as end:
        if isinstance(end.code, int | None):
            return end.code or 0
        sys.stderr.write(f"{end.code}\n")
        return 1
    except BaseException:  # noqa: BLE001 - as the interpreter does
        traceback.print_exc()
        return 1
    return 0


def _main():
    global _server  # noqa: PLW0603
    _import_product()
    while True:
        start = _serve()
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        if not start.forks_children or os.fork():
            break
        os.dup2(theirs.fileno(), 0)
        ours.close()
        theirs.close()
        _close_all_but((0, 1, 2))
    theirs.close()
    _server = Server(ours, _context(os.environ))
    _use(_fork_or_exec if start.forks_children else _fork_exec)
    code = _run(start)
    try:
        threading._shutdown()
        atexit._run_exitfuncs()
        sys.stdout.flush()
    finally:
        os._exit(code)  # freeing all modules would take half a second


if __name__ == "__main__":
    _main()
