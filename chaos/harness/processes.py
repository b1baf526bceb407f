"""Runs the processes of a cluster without a supervisor, so that a test can start, stop and monitor each one separately.

Each process is started as it is on a real host: `python -P -m ROLE --config FILE --node NAME`. A killed process is not
restarted until `start` is called.
"""

import dataclasses
import itertools
import json
import os
import signal
import subprocess
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Self

import trio

from cluster import identity
from cluster.config import FILE_NAME, Config, dump, load, role_of
from cluster.errors import Unavailable
from cluster.local.create import ClusterOptions, initialize_cluster
from cluster.local.supervisor import role_command
from cluster.ports import free_loopback_ports
from cluster.process import make_parent_death_hook
from trilith._client.http import HttpClient, decode
from trilith._client.settings import ConnectionSettings


def private_memory_bytes(pid: int) -> int:
    """Return the resident memory of a process without its mapped files (statm in proc(5)).

    Pages that are shared with forked processes are counted in full.
    """
    resident, shared = map(int, Path(f"/proc/{pid}/statm").read_text().split()[1:3])
    return (resident - shared) * os.sysconf("SC_PAGE_SIZE")


def proportional_memory_bytes(pid: int) -> int:
    """Return the anonymous memory of a process, with each shared page divided among the processes that share it.

    Unlike with `private_memory_bytes`, a sum over forked processes counts each page once (smaps_rollup in proc(5)).
    """
    words = Path(f"/proc/{pid}/smaps_rollup").read_text().split()
    return int(words[words.index("Pss_Anon:") + 1]) * 1024


class ClusterProcesses:
    """A context manager that starts and stops all processes of the cluster in `folder`, without a supervisor.

    If the folder has no cluster yet, one is created on free ports.
    """

    def __init__(
        self, folder: Path, shape: ClusterOptions | None = None, *, wrap: dict[str, list[str]] | None = None
    ) -> None:
        self.folder = folder
        if (folder / FILE_NAME).exists():
            self.config: Config = load(folder / FILE_NAME)
        else:
            port, admin_port = free_loopback_ports(2)
            self.config = initialize_cluster(
                folder, dataclasses.replace(shape or ClusterOptions(), port=port, admin_port=admin_port)
            )
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        # Maps the name of each node that does not use cluster.toml to its configuration file.
        self.config_files: dict[str, Path] = {}
        self._wrap = wrap or {}
        self._starts = itertools.count(1)
        (folder / "run").mkdir(mode=0o700, exist_ok=True)

    def configure(self, config: Config) -> None:
        """Write a new configuration, which takes effect at each node's next start."""
        self.config = config
        (self.folder / FILE_NAME).write_text(dump(config))

    @property
    def _node_names(self) -> list[str]:
        # Not cached, because callers may add nodes before they start the cluster.
        return [node.name for node in self.config.nodes]

    def __enter__(self) -> Self:
        try:
            self._start_nodes(self._node_names)
            self._wait_until_ready(self._node_names)
        except BaseException:
            self.stop_all()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop_all()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Start all processes, and stop them when the context exits. This is the async form of the context manager.

        The processes are started from trio's main thread, because a child process is killed when the thread that
        started it exits.
        """
        try:
            self._start_nodes(self._node_names)
            await trio.to_thread.run_sync(self._wait_until_ready, self._node_names)
            yield
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(self.stop_all)

    def stop_all(self) -> None:
        """Stop all processes that are still running."""
        for process in self.processes.values():
            if process.poll() is None:
                process.send_signal(signal.SIGCONT)
                process.terminate()
        deadline = time.monotonic() + 20
        for process in self.processes.values():
            try:
                process.wait(max(0.1, deadline - time.monotonic()))
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()

    def log_file(self, name: str) -> Path:
        """Return the path of a node's log since its last start. Earlier logs have a number appended to this path."""
        return self.folder / "run" / f"{name}.log"

    def start(self, name: str, *, wait: bool = True, wrap: Sequence[str] = ()) -> None:
        """Start the process of one node. `wrap` is a command prefix, such as strace, that runs the node's command
        line."""
        file = self.config_files.get(name, self.folder / FILE_NAME)
        command = role_command(role_of(self.config.node_named(name)), file, name)
        log_file = self.log_file(name)
        if log_file.exists():
            log_file.rename(f"{log_file}.{next(self._starts)}")
        with log_file.open("wb") as log:
            self.processes[name] = subprocess.Popen(  # noqa: S603 - our own modules
                [*self._wrap.get(name, []), *wrap, *command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=0,
                # This hook is safe after a fork: it only calls prctl, which is looked up beforehand.
                preexec_fn=make_parent_death_hook(),  # noqa: PLW1509
            )
        if wait:
            self.wait_ready(name)

    def wait_ready(self, name: str, *, timeout_s: float = 120.0) -> None:
        """Wait until a node logs that it is ready. Raises RuntimeError if it exits or the timeout expires."""
        deadline = time.monotonic() + timeout_s
        while not self.log_entries(name, "ready"):
            code = self.processes[name].poll()
            if code is not None or time.monotonic() > deadline:
                what = f"is not ready after {timeout_s} s" if code is None else f"exited with code {code}"
                raise RuntimeError(f"{name} {what}: {self.log_file(name).read_text()[-3000:]}")
            time.sleep(0.02)

    def restart_or_resume_processes(self) -> None:
        """Restart the processes that have exited, resume the paused ones, and wait until all nodes are up."""
        dead = [name for name, process in self.processes.items() if process.poll() is not None]
        for name in set(self.processes).difference(dead):
            self.kill(name, signal.SIGCONT)
        self._start_nodes(dead)
        self._wait_until_ready(dead)

    def _start_nodes(self, names: Sequence[str]) -> None:
        for name in names:
            self.start(name, wait=False)

    def _wait_until_ready(self, names: Sequence[str]) -> None:
        for name in names:
            self.wait_ready(name)
        self.wait_cluster_ready()

    def wait_cluster_ready(self, *, timeout_s: float = 60.0) -> None:
        """Wait until the default bucket exists and all nodes are up.

        The API serves requests earlier, but writes would then get fewer replicas.
        """
        self.wait_for_status(lambda status: status["ready"] and status["state"] == "ok", timeout_s=timeout_s)

    def wait_for_status(self, accept: Callable[[dict[str, Any]], object], *, timeout_s: float = 60.0) -> None:
        """Wait until `accept` returns true for the status of the first API process. Raises TimeoutError after
        `timeout_s`."""
        deadline = time.monotonic() + timeout_s
        with HttpClient(self.access(operator=True)) as client:
            while True:
                try:
                    status = decode(client.call("GET", "/status", repeatable=False), dict[str, Any])
                except Unavailable:
                    status = {}
                if status and accept(status):
                    return
                if time.monotonic() > deadline:
                    raise TimeoutError(f"the cluster is not ready after {timeout_s} s: {status}")
                time.sleep(0.1)

    def log_entries(self, name: str, event: str) -> list[dict[str, object]]:
        """Return the entries for `event` in a node's log since its last start."""
        found = []
        for line in self.log_file(name).read_text(errors="replace").splitlines():
            if event in line:
                try:
                    entry = json.loads(line)
                except ValueError:
                    continue
                if entry.get("event") == event:
                    found.append(entry)
        return found

    def kill(self, name: str, number: signal.Signals = signal.SIGKILL) -> None:
        """Send a signal to a node's process. For SIGKILL and SIGTERM, also wait until the process exits."""
        process = self.processes[name]
        process.send_signal(number)
        if number in (signal.SIGKILL, signal.SIGTERM):
            process.wait(30)

    def stop(self, name: str) -> None:
        """Stop a node gracefully, and wait until its process exits."""
        self.kill(name, signal.SIGTERM)

    def resident_bytes(self, name: str) -> int:
        """Return the resident memory of a node's process (statm in proc(5))."""
        pages = int(Path(f"/proc/{self.processes[name].pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE")

    def access(self, *, operator: bool = False, api: int = 0) -> ConnectionSettings:
        """Return the root key and the endpoint of API process number `api`: its object port, or its operator port if
        `operator` is true."""
        node = self.config.api[api]
        keys = identity.read_credentials(self.config.path(self.config.identity.credentials))
        listen = node.operator_listen if operator else node.object_listen
        return ConnectionSettings(f"http://{listen}", keys.access_key, keys.secret_key, directory=self.folder)
