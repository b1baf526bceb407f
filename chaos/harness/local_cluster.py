"""A complete local cluster as a test fixture, created in its own folder on free ports.

Only processes in the cluster's own pid files are ever signalled.
"""

import os
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Self

import trio

from api.client.endpoint import Access, find
from api.client.http import Client, decode
from chaos.harness.members import RECOVERY_S_MAX
from cluster.config import FILE_NAME, Config, load
from cluster.errors import TrilithError
from cluster.exit_codes import CommandExit
from cluster.local.api_processes import default_apis
from cluster.local.sections import edit_config
from cluster.process import read_pid

NO_STATE = {"XDG_STATE_HOME": os.devnull}
"""The environment in which a cluster starts that the user's own commands must not find."""


class LocalCluster:
    """`trilith up --detach` in `folder`, by default with one API process, however large the machine is; a context
    manager that stops the cluster. With `source` it runs the program in that source tree."""

    def __init__(self, folder: Path, *options: str, source: Path | None = None) -> None:
        self._source = source
        self.folder = folder
        self._options = ("--apis", "1", *options)  # the last one counts

    @classmethod
    def for_machine(cls, folder: Path) -> Self:
        """With as many API processes as `trilith up` starts on this machine."""
        return cls(folder, "--apis", str(default_apis()))

    def __enter__(self) -> Self:
        try:
            self.up()
        except KeyboardInterrupt:
            self.command("down", str(self.folder), check=False)
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.down()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """The same for a program on trio. The cluster is stopped in any case, even if it was never ready."""
        try:
            await trio.to_thread.run_sync(self.up)
            yield
        except BaseException:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(partial(self.command, "down", str(self.folder), check=False))
            raise
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(self.down)

    def command(self, *arguments: str, check: bool = True, **options: Any) -> subprocess.CompletedProcess[str]:
        """Run `trilith ...` and return its output."""
        line = [sys.executable, "-P", "-m", "api.cli.main", *arguments]
        if self._source is not None:
            options["env"] = {**options.get("env", os.environ), "PYTHONPATH": str(self._source)}
        return subprocess.run(line, capture_output=True, text=True, check=check, **options)  # noqa: S603 - ourselves

    def up(self) -> None:
        """Start the cluster (again) with its first options, and wait until it serves. Some nodes may have failed."""
        line = ("up", str(self.folder), "--detach", "--port", "0", "--admin-port", "0", *self._options)
        done = self.command(*line, check=False, env=os.environ | NO_STATE)
        if done.returncode not in (CommandExit.OK, CommandExit.INCOMPLETE):
            self.command("down", str(self.folder), check=False)  # it may still be starting
            raise RuntimeError(f"the cluster did not start: {done.stderr}{self.logs()}")

    def down(self) -> None:
        """Stop the cluster gracefully."""
        self.command("down", str(self.folder))

    @property
    def config(self) -> Config:
        """Its cluster.toml."""
        return load(self.folder / FILE_NAME)

    def access(self, *, operator: bool = False) -> Access:
        """The endpoint and the root key."""
        return find(str(self.folder), None, operator=operator)

    def status(self) -> dict[str, Any]:
        """`/status` of the operator port. Raises Unavailable."""
        with Client(self.access(operator=True)) as client:
            return decode(client.call("GET", "/status", repeatable=False), dict[str, Any])

    def pid(self, name: str) -> int | None:
        """The process id of a running node, else None."""
        return read_pid(self.folder / "run" / f"{name}.pid")

    def signal(self, name: str, number: signal.Signals = signal.SIGKILL) -> int | None:
        """Signal a node's process. Returns its id, or None if there was none."""
        pid = self.pid(name)
        if pid is None:
            return None
        try:
            os.kill(pid, number)
        except ProcessLookupError:
            return None
        return pid

    def leader(self, *, timeout_s: float = 30.0) -> str:
        """The name of the current leader. Raises TimeoutError."""
        deadline = time.monotonic() + timeout_s
        while True:
            with suppress(TrilithError):
                if (found := self.status()["leader"]) is not None:
                    return str(found)
            if time.monotonic() > deadline:
                raise TimeoutError(f"no leader after {timeout_s} s{self.logs()}")
            time.sleep(0.05)

    def wait_until[T](self, condition: Callable[[], T], *, timeout_s: float = 90.0) -> T:
        """Poll `condition` until it returns something true, and return that. Raises TimeoutError."""
        deadline = time.monotonic() + timeout_s
        while not (found := condition()):
            if time.monotonic() > deadline:
                raise TimeoutError(f"the condition is still false after {timeout_s} s{self.logs()}")
            time.sleep(0.2)  # most conditions ask for the status, which costs each node some work
        return found

    def all_up(self) -> bool:
        """Whether the API reports all members and chunk daemons as up."""
        try:
            status = self.status()
        except TrilithError:
            return False
        return all(node["up"] for kind in ("members", "chunkds") for node in status[kind])

    async def wait_all_up(self) -> None:
        """Wait until all members and chunk daemons are up. Raises trio.TooSlowError."""
        with trio.fail_after(RECOVERY_S_MAX):
            while True:
                if await trio.to_thread.run_sync(self.all_up):
                    return
                await trio.sleep(0.05)

    def logs(self, *, bytes_max: int = 3000) -> str:
        """The ends of all logs, for the message of a failed test."""
        return "".join(
            f"\n--- {file.name}\n{file.read_text(errors='replace')[-bytes_max:]}"
            for file in sorted((self.folder / "run").glob("*.log"))
        )

    def set_limits(self, **values: int | float) -> None:
        """Change limits in cluster.toml, effective from the next start."""
        self._replace("limits", values)

    def set_timings(self, **values: float) -> None:
        """Change timings in cluster.toml, effective from the next start."""
        self._replace("timings", values)

    def _replace(self, section: str, values: dict[str, Any]) -> None:
        edit_config(str(self.folder), lambda document: document.setdefault(section, {}).update(values))
