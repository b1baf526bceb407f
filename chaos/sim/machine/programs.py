"""Runs Python programs as simulated processes, and isolates them from the real machine."""

import errno
import faulthandler
import importlib
import io
import os
import posix
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from functools import partial
from itertools import product
from math import inf
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NoReturn, Self, cast

import trio
from outcome import Outcome, capture

from chaos.sim.machine.files import DRIVES, USER, CallbackStream
from chaos.sim.machine.network import NETWORK, open_endpoint_pair, os_error
from chaos.sim.machine.scheduler import WORLD, Host, Process, do_nothing, replace_attributes

CORES = 2
MEMORY_PAGES = 2 << 20


line_callbacks: list[Callable[[str], None]] = []
"""Callbacks that receive each line that a simulated process prints. They are called in the thread that prints the
line."""

_output_files: dict[Process, Any] = {}  # the output file of each process, which its children inherit by default


class SimulatedPopen:
    """A replacement for `subprocess.Popen` that runs `python -m MODULE` as a simulated process.

    The process gets input only from `communicate`. If it has a `preexec_fn` or a pipe as its input, it gets SIGTERM
    when its parent exits.
    """

    def __init__(self, args: Sequence[Any], *, host: Host | None = None, **options: Any) -> None:
        self.args = [*map(str, args)]
        if self.args[0] == str(Path(sys.executable).with_name("trilith")):
            self.args[:1] = sys.executable, "-m", "api.cli.main"
        assert self.args[0] == sys.executable, f"cannot simulate {self.args[0]}: only Python modules can be run"
        self._module_argv = self.args[self.args.index("-m") + 1 :]
        self._is_text = any(map(options.get, ("text", "encoding", "errors")))
        self._environment = dict(options.get("env") or os.environ)
        self._captured = bytearray(), bytearray()
        self.process = WORLD.start_process(
            " ".join(self._module_argv), host or WORLD.process.host, self._run_main_block
        )
        self.pid, self._input = self.process.pid, ""
        if options.get("start_new_session") or options.get("process_group") == 0:
            self.process.group = self.pid
        self.send_signal = partial(WORLD.send_signal, self.process)
        self.terminate, self.kill = (partial(self.send_signal, one) for one in (signal.SIGTERM, signal.SIGKILL))
        inherited = _output_files.get(WORLD.process)
        output: Any = options.get("stdout") or inherited
        if hasattr(output, "fileno"):
            output = _output_files[self.process] = io.FileIO(posix.dup(output.fileno()), "w", closefd=False)
        self._stdout = self._stderr = self._output_stream(output, self._captured[0])
        # A child of a node process writes to the node's log.
        if options.get("stderr") is None and "--node" in WORLD.process.name:
            self._stderr = cast(io.TextIOWrapper, sys.stderr)
        elif options.get("stderr") != subprocess.STDOUT:
            self._stderr = self._output_stream(options.get("stderr") or inherited, self._captured[1])
        for fd in options.get("pass_fds", ()):
            NETWORK.ends[fd].share_with_process(self.process)
        if options.get("preexec_fn") or options.get("stdin") == subprocess.PIPE:
            WORLD.process.cleanups[self] = self.terminate
        if not self.process.host.is_on:
            self.kill()

    def _output_stream(self, target: Any, captured: bytearray) -> io.TextIOWrapper:
        """Return a text stream for the process's stdout or stderr. Output to a file bypasses the simulated drive's
        faults."""
        pipe, file = NETWORK.ends.get(target), posix.dup(target.fileno()) if hasattr(target, "fileno") else None

        def take(data: bytes) -> None:
            for line, notify in product(data.decode(errors="replace").splitlines(), line_callbacks):
                notify(line)
            if pipe is not None:
                pipe.send(memoryview(data))
            elif file is not None:
                posix.write(file, data)
            elif target == subprocess.PIPE:
                captured.extend(data)

        return CallbackStream(take).as_text()

    def _run_main_block(self) -> int:
        replace_attributes(sys, argv=self._module_argv, stdout=self._stdout, stderr=self._stderr)
        if self._input:
            replace_attributes(
                sys, stdin=io.TextIOWrapper(io.BufferedReader(io.BytesIO(self._input.encode())), "utf-8")
            )
        os.environ.update(self._environment)
        module = importlib.import_module(self._module_argv[0])
        if hasattr(module, "__path__"):
            module = importlib.import_module(f"{module.__name__}.__main__")
        # Run only the `__main__` block, and not the entire module again, so that patches of the module stay in effect.
        _, block = Path(str(module.__file__)).read_text("utf-8").split('\nif __name__ == "__main__":')
        try:
            exec(f"if True:{block}", vars(module))  # noqa: S102 - our own modules
        except SystemExit as end:
            return int(end.code or 0)
        return 0

    @property
    def returncode(self) -> int | None:
        return self.process.code

    def poll(self) -> int | None:
        return self.process.code

    def wait(self, timeout: float | None = None) -> int:
        if (code := WORLD.join(self.process, timeout or inf)) is None:
            raise subprocess.TimeoutExpired(self.args, timeout or inf)
        return code

    def communicate(self, text: str | None = None, timeout: float | None = None) -> tuple[Any, ...]:
        self._input = text or ""
        self.wait(timeout)
        return tuple(one.decode() if self._is_text else bytes(one) for one in self._captured)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.wait()

    def __class_getitem__(cls, _: object) -> type[Self]:
        return cls


class _TrioProcess(trio.abc.ReceiveStream):
    """A replacement for `trio.Process`. It doubles as the stream of the process's output, which is available once the
    process has exited."""

    def __init__(self, program: SimulatedPopen) -> None:
        self._program = program
        self._was_read = False
        self.stdio = self.stdout = self

    def __getattr__(self, name: str) -> Any:
        return getattr(self._program, name)

    async def wait(self) -> int:
        return await trio.to_thread.run_sync(self._program.wait, abandon_on_cancel=True)

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        await self.wait()
        was_read, self._was_read = self._was_read, True
        return b"" if was_read else bytes(self._program.communicate()[0])

    async def aclose(self) -> None:
        await trio.lowlevel.checkpoint()


def call_in_process[T](name: str, host: Host, function: Callable[[], T], timeout_s: float = inf) -> T:
    """Call a function in a new simulated process, and return its result. The new process is killed if the calling
    process exits.

    Raises what the function raises, or ChildProcessError if the process was killed or timed out.
    """
    outcomes: list[Outcome[T]] = []
    streams, parent = {"stdout": sys.stdout, "stderr": sys.stderr}, WORLD.process

    def main() -> int:
        replace_attributes(sys, **streams)
        outcomes.append(capture(function))
        return 0

    child = WORLD.start_process(name, host, main)
    parent.cleanups[child] = partial(WORLD.terminate, child)
    was_killed = WORLD.join(child, timeout_s if host.is_on else 0) == -signal.SIGKILL
    WORLD.terminate(child)
    parent.had_fault |= child.had_fault or was_killed
    if not outcomes:
        raise ChildProcessError(f"{name} was killed")
    return outcomes[0].unwrap()


def cut_power(host: Host) -> None:
    """Cut the power of a host: kill all its processes, and lose unsynced changes on its drives."""
    host.is_on = False
    for process in WORLD.processes.values():
        if process.host is host:
            WORLD.terminate(process)
    for drive in DRIVES.values():
        if drive.host is host:
            drive.cut_power()


def boot(host: Host) -> None:
    host.is_on, host.booted_at = True, WORLD.now - 10


async def _open_process(command: Sequence[Any], **options: Any) -> _TrioProcess:
    await trio.lowlevel.checkpoint()
    return _TrioProcess(SimulatedPopen(command, **options))


async def _run_process(command: Sequence[Any], *, task_status: Any = trio.TASK_STATUS_IGNORED, **options: Any) -> Any:
    options |= {name: subprocess.PIPE for name in ("stdout", "stderr") if options.get(f"capture_{name}")}
    child = await _open_process(command, **options)
    try:
        task_status.started(child)
        await child.wait()
    finally:
        child.terminate()
        with trio.CancelScope(shield=True):
            await child.wait()
    done = subprocess.CompletedProcess(command, child.returncode, *child.communicate())
    if options.get("check", True):
        done.check_returncode()
    return done


def _find_live_process(pid: int) -> Process:
    found = WORLD.processes.get(pid)
    if found is None or found.code is not None or found.host is not WORLD.process.host:
        raise os_error(errno.ESRCH)
    return found


def _signal_group(group: int, number: int) -> None:
    members = (one for one in WORLD.processes.values() if one.group == group)
    # The caller is signalled last, because killing it does not return.
    for process in sorted(members, key=lambda one: one is WORLD.process):
        WORLD.send_signal(process, number)


def _open_pidfd(pid: int) -> int:
    process, (ours, theirs) = _find_live_process(pid), open_endpoint_pair()
    NETWORK.ends[theirs].share_with_process(process)
    os.close(theirs)
    return ours


def _set_signal_handler(number: int, handler: object) -> signal.Handlers:
    """Simulate `signal.signal`. Only SIG_IGN is honoured: a handler function never runs, and its signal terminates the
    process."""
    WORLD.process.handlers.pop(number, None)
    if handler == signal.SIG_IGN:
        WORLD.process.handlers[number] = do_nothing
    return signal.SIG_DFL


def _fail_unsupported_call(*_: object) -> NoReturn:
    raise AssertionError("the product made a system call that the simulator does not support")


def install() -> None:
    read, write, sysconf = os.read, os.write, os.sysconf
    no_input = SimpleNamespace(fileno=lambda: 0, isatty=lambda: False, readline=lambda: "")
    replace_attributes(sys, executable="/simulated/python", stdin=no_input)
    WORLD.make_process_local(sys, "stdin", lambda: no_input)
    replace_attributes(os, environ={}, isatty=lambda _fd: False)
    WORLD.make_process_local(os, "environ", dict)
    for name in ("argv", "stdout", "stderr"):
        WORLD.make_process_local(sys, name, list)
    replace_attributes(subprocess, Popen=SimulatedPopen)
    replace_attributes(trio, run_process=_run_process)
    replace_attributes(trio.lowlevel, open_process=_open_process)
    vars(os)["pidfd_open"] = _open_pidfd  # some builds of Python lack os.pidfd_open
    replace_attributes(
        os,
        read=lambda fd, most: read(fd, most) if fd else WORLD.wait(),
        write=lambda fd, data: write(fd, data) if fd > 2 else (sys.stdout, sys.stderr)[fd - 1].buffer.write(data),
        getpid=lambda: WORLD.process.pid,
        getppid=lambda: WORLD.process.parent_pid,
        kill=lambda pid, number: WORLD.send_signal(_find_live_process(pid), number),
        killpg=_signal_group,
        _exit=lambda code: WORLD.terminate(WORLD.process, code),
        nice=do_nothing,
        sysconf=lambda name: MEMORY_PAGES if name == "SC_PHYS_PAGES" else sysconf(name),
        getresuid=lambda: (USER,) * 3,
        **dict.fromkeys(("getuid", "geteuid", "getgid", "getegid"), lambda: USER),
        **dict.fromkeys(("cpu_count", "process_cpu_count"), lambda: CORES),
        **dict.fromkeys(("fork", "execv", "execve", "dup2", "chdir", "link"), _fail_unsupported_call),
    )
    replace_attributes(
        signal,
        signal=_set_signal_handler,
        getsignal=lambda _number: signal.SIG_DFL,
        raise_signal=_fail_unsupported_call,
        alarm=do_nothing,
    )
    replace_attributes(signal, set_wakeup_fd=lambda *_, **__: -1)
    replace_attributes(faulthandler, enable=do_nothing, disable=do_nothing)
