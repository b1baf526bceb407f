"""Watches the folders of a running host, and fills a server's replaced drive with new nodes.

* If a node has given up although its drive works, it is started once more. If it gives up again, the task `ReplaceNode`
  replaces it. That task has all checks of the operator's commands, so it never drops a last replica or the quorum.
* A server that cannot serve without an operator exits. Under `trilith up`, the health checks fail instead.
"""

import math
from collections import Counter
from contextlib import suppress
from typing import Any

import msgspec
import trio

from api.client.endpoint import local
from api.client.http import Client, decode
from api.host.folders.folder_set import Finding, FolderSet, fork_finding
from api.terminal import say
from api.workers.tasks import ReplaceNode, run_task
from cluster.backoff import Backoff
from cluster.config import ApiConfig, ChunkdConfig, Config, MemberConfig
from cluster.errors import TrilithError, Unavailable
from cluster.local.endpoints import FAILED_FILE
from cluster.local.hints import program
from cluster.local.hosts import is_open_to_hosts
from cluster.local.supervisor import STORE_SUFFIX, STORED, Child, Supervisor
from cluster.work_folder import FINDINGS_FILE, RUN_NAME, UNSTORED_FILE, is_work_folder

SCAN_S = 10.0
"""The interval between two scans of the folders while all is well (chosen)."""

TROUBLE_S = 2.0

EXITS_MAX = 10
"""A process counts as lost after this many exits without becoming ready. With its backoff, that takes a minute."""

RETRY = Backoff(2.0, 600.0)

REPLACED_S = 3600.0
"""A node is replaced at most twice within this time, because its drive may damage each successor (chosen)."""


class FolderMonitor:
    """Watches the folders during one run of the roles. `config` has the nodes of all hosts."""

    def __init__(self, folders: FolderSet, supervisor: Supervisor, config: Config) -> None:
        self._folders = folders
        self._supervisor = supervisor
        self._config = config
        self._shown: list[Finding] | None = None
        self._drives: dict[str, object] = {}
        self._retried: set[str] = set()
        self._examined: dict[str, object] = {}  # the process of each node that needed no replacement
        self._replacing: dict[str, Finding] = {}
        self._failures = Counter[str]()
        self._due: dict[str, float] = {}
        self._replaced_at: dict[str, float] = {}
        self._is_busy = False

    async def run(self) -> None:
        """Watch until the host must restart from a work folder. Raises Unavailable (CannotServe) if a server has lost
        too many nodes to serve."""
        supervisor, folders = self._supervisor, self._folders
        self._follow_drives()
        async with trio.open_nursery() as nursery:
            while True:
                is_asked, supervisor.changed = supervisor.changed.is_set(), trio.Event()
                is_down = any(_has_ended(child) for child in supervisor.children)
                is_due = is_down or (is_asked and is_work_folder(folders.base))
                if is_due or await trio.to_thread.run_sync(folders.needs_refresh):
                    await trio.to_thread.run_sync(self._refresh)
                must_move = is_down and await trio.to_thread.run_sync(self._must_move)
                self._follow_drives()
                self._show(cause := self._fatal_cause())
                if must_move or (cause and folders.is_server):
                    break
                if not self._is_busy and (suspects := self._suspects()):
                    self._is_busy = True
                    nursery.start_soon(self._mend, suspects)
                with trio.move_on_after(self._pause_s):
                    await supervisor.changed.wait()
            nursery.cancel_scope.cancel()
        if not must_move:
            raise Unavailable("CannotServe", cause)

    @property
    def _has_problems(self) -> bool:
        return any(one.problem for one in self._folders.folders)

    @property
    def _pause_s(self) -> float:
        if not self._folders.keeps_copies and not is_work_folder(self._folders.base):
            return math.inf
        return TROUBLE_S if self._supervisor.failed or self._has_problems or self._suspects() else SCAN_S

    def _refresh(self) -> None:
        requests = [*(self._folders.base / RUN_NAME).glob(f"*{STORE_SUFFIX}")]
        try:
            cause = self._folders.refresh()
        except (TrilithError, OSError) as error:
            cause = str(error)
        if is_work_folder(base := self._folders.base):
            with suppress(OSError):
                (base / RUN_NAME / UNSTORED_FILE).write_text(cause) if cause else (
                    base / RUN_NAME / UNSTORED_FILE
                ).unlink()
        for request in requests:
            with suppress(OSError), request.open("r+") as file:
                file.write("" if file.read() else cause or STORED)

    def _must_move(self) -> bool:
        """Whether the host needs a work folder: a process cannot restart if the drive with its socket is full or
        read-only."""
        folders = self._folders
        if not folders.is_server or is_work_folder(folders.base) or not folders.own or folders.own[0].hangs:
            return False
        return not folders.can_run_in_place()

    def _follow_drives(self) -> None:
        """Start the nodes of a drive that is back, and do not wait for nodes whose drive hangs."""
        for child in self._supervisor.children:
            if (folder := self._folders.folder_of(child.name)) is None:
                continue
            child.is_replaceable = len(self._folders.folders) > 1 and folder in self._folders.own and not folder.problem
            drive = folder.scan.identity, folder.problem, child.name in folder.scan.nodes
            if self._drives.get(child.name, drive) != drive:
                self._retried.discard(child.name)
                self._due.pop(child.name, None)
            self._drives[child.name] = drive
            if folder.hangs:
                self._supervisor.abandon_stuck()
                if not child.was_ready:
                    child.failure = child.failure or f"{child.name} waits for {folder.path}"
            elif child.given_up is not None and child.name not in self._retried and folder in self._folders.own:
                self._retried.add(child.name)
                child.wanted.set()

    def _fatal_cause(self) -> str:
        """Why this host cannot serve without an operator. It is empty if the host can serve, or if the nodes of other
        hosts may stand in."""
        for kind in (ApiConfig,) if is_open_to_hosts(self._config) else (MemberConfig, ChunkdConfig, ApiConfig):
            children = [child for child in self._supervisor.children if isinstance(child.node, kind)]
            lost = [child for child in children if _has_given_up(child) or child.failed_starts >= EXITS_MAX]
            if lost and len(children) - len(lost) <= (len(children) // 2 if kind is MemberConfig else 0):
                causes = "; ".join(f"{child.name}: {child.log.last_reason() or child.failure}" for child in lost)
                advice = f". If the metadata is lost, run {self._folders.recovery()}" * (kind is MemberConfig)
                return f"this server cannot serve. {causes}{advice}"
        return ""

    def _show(self, fatal: str) -> None:
        run, findings = self._config.path(self._config.run), [*self._folders.findings(), *self._replacing.values()]
        with suppress(OSError):
            if bool(fatal) != (run / FAILED_FILE).exists():
                (run / FAILED_FILE).touch() if fatal else (run / FAILED_FILE).unlink()
        if findings != self._shown:
            shown, self._shown = self._shown or [], findings
            with suppress(OSError):
                (run / FINDINGS_FILE).unlink(missing_ok=True)
                if rows := [(*one, self._covered(one)) for one in findings]:
                    (run / FINDINGS_FILE).write_bytes(msgspec.json.encode(rows))
            for _, text, words in (one for one in findings if one not in shown):
                with suppress(OSError):  # the terminal was closed
                    say(f"{text}: `{program()} {' '.join(words)} --dir {self._folders.home}`" if words else text)

    # ---- replacements

    def _covered(self, finding: Finding) -> list[str]:
        """The nodes that a finding explains, because their folder is missing, from a fork, or being filled. The status
        suggests no command for these nodes."""
        folders, folder_of = self._folders, self._folders.folder_of
        found = [
            folder_of(name) for name, one in self._replacing.items() if one is finding and not self._failures[name]
        ]
        found += [one for one in folders.folders if one.is_missing and folders.problem_of(one) == finding]
        found += [one for one in folders.folders if fork_finding(one) == finding]
        return [child.name for child in self._supervisor.children if folder_of(child.name) in found]

    def _suspects(self) -> list[Child]:
        """The nodes on working drives that have given up, or whose process has not been examined since its start."""
        return [
            child
            for child in self._supervisor.children
            if child.is_replaceable
            and trio.current_time() >= self._due.get(child.name, -math.inf)
            and not child.paused
            and (_has_given_up(child) or (child.was_ready and self._examined.get(child.name) is not child.process))
        ]

    async def _mend(self, suspects: list[Child]) -> None:
        def request_status() -> dict[str, Any]:
            with Client(local(self._config, self._supervisor.endpoints.operator), attempts=1) as client:
                return decode(client.call("GET", "/status"), dict[str, Any])

        with suppress(TrilithError):
            facts = await trio.to_thread.run_sync(request_status, abandon_on_cancel=True)
            nodes = {node["name"]: node for kind in ("members", "chunkds") for node in facts[kind]}
            hosts = {"", *(nodes[one.name]["host"] for one in self._config.chunkd if one.name in nodes)}
            for child in suspects if facts["leader"] else ():
                node = nodes.get(child.name)
                if node is None or node["host"] not in hosts:  # it was removed, or has moved to another host
                    self._due[child.name] = trio.current_time() + REPLACED_S
                elif _has_given_up(child) or self._is_unfinished(child, node):
                    await self._replace(child)
                    break  # the replacement has made the status out of date
                elif node["up"]:
                    self._examined[child.name] = child.process
                    if self._replacing.pop(child.name, None):
                        self._supervisor.changed.set()
        self._is_busy = False

    def _is_unfinished(self, child: Child, node: dict[str, Any]) -> bool:
        """Whether a node needs a replacement although it runs: its last one was interrupted, or its old drive is
        mounted again."""
        folder = self._folders.folder_of(child.name)
        return node.get("state") == "new_disk" or bool(folder and child.name in folder.scan.replacing)

    async def _replace(self, child: Child) -> None:
        name, folder = child.name, self._folders.folder_of(child.name)
        if not self._failures[name]:
            self._replacing[name] = (
                "degraded",
                f"{name} is being made anew in {folder and folder.path}, without a command",
                (),
            )
            self._supervisor.changed.set()
        try:
            await run_task(self._config, ReplaceNode(name))
        except (TrilithError, OSError) as error:
            self._failures[name] += 1
            self._due[name] = trio.current_time() + RETRY.after(self._failures[name])
            self._replacing[name] = ("degraded", f"{name} could not be made anew yet ({error})", ())
        else:
            self._examined[name] = child.process
            del self._failures[name]
            self._replacing.pop(name, None)
            self._due[name] = self._replaced_at.get(name, -math.inf) + REPLACED_S
            self._replaced_at[name] = trio.current_time()
        self._supervisor.changed.set()


def _has_given_up(child: Child) -> bool:
    return child.given_up is not None and not child.wanted.is_set()


def _has_ended(child: Child) -> bool:
    return not child.paused and child.process is not None and child.process.returncode is not None
