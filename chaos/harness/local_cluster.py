"""A complete local cluster as a test fixture, created in its own folder on free ports.

It sends signals only to the processes listed in the cluster's own pid files.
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

from api.client.endpoint import find_connection_settings
from chaos.harness.members import RECOVERY_TIMEOUT_S
from cluster.config import FILE_NAME, Config, load
from cluster.errors import TrilithError
from cluster.exit_codes import CommandExit
from cluster.local.api_processes import default_api_process_count
from cluster.local.sections import edit_config
from cluster.process import read_pid
from trilith._client.http import HttpClient, decode
from trilith._client.settings import ConnectionSettings

NO_USER_STATE_ENV = {"XDG_STATE_HOME": os.devnull}
"""Environment variables that keep a test cluster out of the user's state directory, so that the user's own `trilith`
commands do not find it."""

BACKUP_PASSWORD_ENV = {"TRILITH_BACKUP_PASSWORD": "chosen-for-the-backups"}
"""Environment variables with which a cluster that has a generated root key makes a complete backup."""


class LocalCluster:
    """A context manager that starts a cluster in `folder` with `trilith up --detach`, and stops it at the end.

    The cluster has one API process by default, whatever the size of the machine. With `source`, it runs the code in
    that source tree.
    """

    def __init__(self, folder: Path, *options: str, source: Path | None = None) -> None:
        self._source = source
        self.folder = folder
        self._options = ("--apis", "1", *options)  # a later `--apis` in `options` overrides this default

    @classmethod
    def with_default_api_count(cls, folder: Path) -> Self:
        """Return a cluster with as many API processes as `trilith up` starts by default on this machine."""
        return cls(folder, "--apis", str(default_api_process_count()))

    def __enter__(self) -> Self:
        try:
            self.up()
        except KeyboardInterrupt:
            self.down(check=False)
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.down()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Start the cluster and stop it when the context exits. This is the async form of the context manager.

        The cluster is always stopped, even if it never became ready. The commands that start and stop it run in their
        own sessions, so that Ctrl-C cannot interrupt them and leave processes behind.
        """
        try:
            await trio.to_thread.run_sync(partial(self.up, start_new_session=True))
            yield
        except BaseException:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(partial(self.down, check=False))
            raise
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(self.down)

    def run_command(self, *arguments: str, check: bool = True, **options: Any) -> subprocess.CompletedProcess[str]:
        """Run `trilith` with these arguments, and return the completed process with its output."""
        line = [sys.executable, "-P", "-m", "api.cli.main", *arguments]
        if self._source is not None:
            options["env"] = {**options.get("env", os.environ), "PYTHONPATH": str(self._source)}
        # The command runs only Trilith itself, so its arguments are trusted.
        return subprocess.run(line, capture_output=True, text=True, check=check, **options)  # noqa: S603

    def up(self, *, start_new_session: bool = False) -> None:
        """Start or restart the cluster with its original options, and wait until it serves requests.

        Succeeds even if some nodes failed to start.
        """
        line = ("up", str(self.folder), "--detach", "--port", "0", "--admin-port", "0", *self._options)
        done = self.run_command(
            *line, check=False, env=os.environ | NO_USER_STATE_ENV, start_new_session=start_new_session
        )
        if done.returncode not in (CommandExit.OK, CommandExit.INCOMPLETE):
            self.down(check=False)  # the cluster may still be starting
            raise RuntimeError(f"the cluster did not start: {done.stderr}{self.log_tails()}")

    def down(self, *, check: bool = True) -> None:
        """Stop the cluster gracefully."""
        self.run_command("down", str(self.folder), check=check, start_new_session=True)

    @property
    def config(self) -> Config:
        """The cluster's current configuration, read from cluster.toml."""
        return load(self.folder / FILE_NAME)

    def access(self, *, operator: bool = False) -> ConnectionSettings:
        """Return the root key and the endpoint of the object port, or of the operator port if `operator` is true."""
        return find_connection_settings(str(self.folder), None, operator=operator)

    def status(self) -> dict[str, Any]:
        """Return the response of `/status` on the operator port. Raises Unavailable if the API does not respond."""
        with HttpClient(self.access(operator=True)) as client:
            return decode(client.call("GET", "/status", repeatable=False), dict[str, Any])

    def pid(self, name: str) -> int | None:
        """Return the pid of the named node, or None if it is not running."""
        return read_pid(self.folder / "run" / f"{name}.pid")

    def send_signal(self, name: str, number: signal.Signals = signal.SIGKILL) -> int | None:
        """Send a signal to a node's process. Return its pid, or None if it is not running."""
        pid = self.pid(name)
        if pid is None:
            return None
        try:
            os.kill(pid, number)
        except ProcessLookupError:
            return None
        return pid

    def wait_for_leader(self, *, timeout_s: float = 30.0) -> str:
        """Wait until the cluster has a leader, and return the leader's name. Raises TimeoutError after `timeout_s`."""
        deadline = time.monotonic() + timeout_s
        while True:
            with suppress(TrilithError):
                if (found := self.status()["leader"]) is not None:
                    return str(found)
            if time.monotonic() > deadline:
                raise TimeoutError(f"the cluster has no leader after {timeout_s} s{self.log_tails()}")
            time.sleep(0.05)

    def wait_until[T](self, condition: Callable[[], T], *, timeout_s: float = 90.0) -> T:
        """Poll `condition` until it returns a truthy value, and return that value. Raises TimeoutError after
        `timeout_s`."""
        deadline = time.monotonic() + timeout_s
        while not (found := condition()):
            if time.monotonic() > deadline:
                raise TimeoutError(f"the condition is still false after {timeout_s} s{self.log_tails()}")
            time.sleep(0.2)  # polls slowly, because most conditions request the status from every node
        return found

    def are_all_nodes_up(self) -> bool:
        """Return whether the API reports all members and chunk daemons as up."""
        try:
            status = self.status()
        except TrilithError:
            return False
        return all(node["up"] for kind in ("members", "chunkds") for node in status[kind])

    async def wait_until_all_nodes_up(self) -> None:
        """Wait until all members and chunk daemons are up. Raises trio.TooSlowError on timeout."""
        with trio.fail_after(RECOVERY_TIMEOUT_S):
            while True:
                if await trio.to_thread.run_sync(self.are_all_nodes_up):
                    return
                await trio.sleep(0.05)

    def log_tails(self, *, bytes_max: int = 3000) -> str:
        """Return the last `bytes_max` characters of each log, for use in the message of a failed test."""
        return "".join(
            f"\n--- {file.name}\n{file.read_text(errors='replace')[-bytes_max:]}"
            for file in sorted((self.folder / "run").glob("*.log"))
        )

    def set_limits(self, **values: int | float) -> None:
        """Change limits in cluster.toml, effective from the next start."""
        self._update_config_section("limits", values)

    def set_timings(self, **values: float) -> None:
        """Change timings in cluster.toml, effective from the next start."""
        self._update_config_section("timings", values)

    def _update_config_section(self, section: str, values: dict[str, Any]) -> None:
        edit_config(str(self.folder), lambda document: document.setdefault(section, {}).update(values))
