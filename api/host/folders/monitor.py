"""Watches the folders of a running host.

For a server, it also releases a failed drive, creates new nodes on a replaced drive, and starts the task that adds new
drives.

* A drive that is not writable is released if the other drives have a majority of the members, and the status has proven
  that all chunks can be read without it. Otherwise it stays in use, because a file system that has shut down may still
  serve reads.
* If a node has given up although its drive works, it is started once more. If it gives up again, the task `ReplaceNode`
  replaces it. That task runs the same checks as the operator's commands, so it never drops a last replica or loses the
  quorum.
* If the member of a two-drive server gets another folder, it is restarted there (`api.host.folders.failover`).
* If the operator cancels a change of the drives, the task that makes the change is stopped (`api.host.admin.cancel`).
* A server that cannot serve without an operator's help exits. Under `trilith up`, the health checks fail instead.
"""

import math
from collections import Counter
from contextlib import suppress
from typing import Any

import msgspec
import trio
from msgspec.structs import replace

from api.client.endpoint import local_root_connection_settings
from api.client.terminal import print_message
from api.host.folders.change_times import ChangeTimes
from api.host.folders.folder import HostFolder
from api.host.folders.folder_set import FolderSet
from api.host.folders.layout_report import print_layout
from api.runtime.workers.tasks import ReplaceNode, Reshape, Task, run_task_in_subprocess
from cluster.config import ApiConfig, ChunkdConfig, Config, MemberConfig
from cluster.errors import TrilithError, Unavailable
from cluster.local.change_waits import ChangeWait, record_change_wait
from cluster.local.endpoints import FAILED_FILE
from cluster.local.hosts import is_reachable_by_other_hosts
from cluster.local.supervisor import STORE_SUFFIX, STORED, SupervisedNode, Supervisor
from cluster.local.takeover import enclosing_minio_folder
from cluster.text import plural
from cluster.work_folder import (
    FINDINGS_FILE,
    KEEP_DRIVE,
    RUN_NAME,
    UNCHECKED_DRIVE_REMEDY,
    UNSTORED_FILE,
    FolderFinding,
    is_work_folder,
)
from trilith._backoff import Backoff
from trilith._client.http import HttpClient, decode

SCAN_INTERVAL_S = 10.0
"""The interval between two scans of the folders while all is well."""

TROUBLE_SCAN_INTERVAL_S = 2.0

FAILED_STARTS_MAX = 10
"""The number of failed starts after which a process counts as lost. With the restart backoff, they take a minute."""

RETRY = Backoff(2.0, 600.0)

RESHAPE_RETRY = Backoff(2.0, 30.0)
_RESHAPE_KEY = "the layout"  # pseudo node name under which the retries of adding or removing drives are tracked

REPLACEMENT_PERIOD_S = 3600.0
"""The period within which a node is replaced at most twice. A faulty drive might otherwise damage one replacement after
another."""

_KEEP_DRIVE_REMEDY = (
    f"{KEEP_DRIVE}, because some objects have no other copy. Save what it still serves, then stop the "
    "server, and repair the drive with fsck"
)


class FolderMonitor:
    """Watches the folders of a host while its nodes are running. `config` lists the nodes of all hosts."""

    def __init__(self, folders: FolderSet, supervisor: Supervisor, config: Config) -> None:
        self._folders = folders
        self._supervisor = supervisor
        self._config = config
        self._published_findings: list[FolderFinding] | None = None
        self._drives: dict[str, object] = {}
        self._member_folders = self._folders_of_members()
        self._retried: set[str] = set()
        self._healthy_processes: dict[str, object] = {}  # by node name, the process that was last found to be healthy
        self._failed_replacements: dict[str, FolderFinding] = {}  # the nodes whose replacement has failed
        self._rebuilding_until: dict[str, float] = {}
        self._failures = Counter[str]()
        self._next_attempt_at: dict[str, float] = {}
        self._replaced_at: dict[str, float] = {}
        self._is_busy = False
        self._reshape_error = ""
        self._changes = ChangeTimes(folders.base)
        # The running task, and the folder in which it replaces a node. The folder is None for a change of the layout.
        self._task: tuple[trio.CancelScope, HostFolder | None] = trio.CancelScope(), None
        self._has_seen_cancel_request = False
        # The folders added so far while the server is growing to more drives.
        self._added_folders: list[HostFolder] = []
        self._is_handling_failed_drives = False
        self._to_close: list[HostFolder] = []  # the failed folders whose nodes have stopped
        # The failed folders and the disks that did not work at the last check, and whether objects needed them.
        self._checked_failure: tuple[list[HostFolder], set[str]] = [], set()
        self._are_failed_drives_needed: bool | None = None

    async def run(self) -> None:
        """Watch the host's folders, and return when the host must restart from a temporary work folder.

        Raises Unavailable (CannotServe) if a server has lost too many nodes to serve requests.
        """
        supervisor, folders = self._supervisor, self._folders
        self._react_to_drive_changes()
        async with trio.open_nursery() as nursery:
            while True:
                is_asked, supervisor.changed = supervisor.changed.is_set(), trio.Event()
                is_down = any(_has_exited(child) for child in supervisor.children)
                is_due = is_down or (is_asked and is_work_folder(folders.base))
                if is_due or await trio.to_thread.run_sync(folders.needs_refresh):
                    await trio.to_thread.run_sync(self._refresh)
                must_move = is_down and await trio.to_thread.run_sync(self._needs_work_folder)
                self._restart_moved_member(nursery)
                self._react_to_drive_changes()
                self._stop_cancelled_task()
                await self._publish_findings(cause := self._reason_host_cannot_serve())
                if must_move or (cause and folders.is_server):
                    break
                if (
                    not self._is_handling_failed_drives
                    and len(folders.folders) > 1
                    and any(one.failure for one in folders.folders)
                ):
                    self._is_handling_failed_drives = True
                    nursery.start_soon(self._handle_failed_drives)
                if not self._is_busy and (self._nodes_to_check() or self._is_layout_change_due or self._new_drives):
                    self._is_busy = True
                    nursery.start_soon(self._run_next_recovery_or_layout_task)
                with trio.move_on_after(self._scan_interval_s):
                    await supervisor.changed.wait()
            nursery.cancel_scope.cancel()
        if not must_move:
            raise Unavailable("CannotServe", cause)

    @property
    def _has_problems(self) -> bool:
        return any(one.problem for one in self._folders.folders)

    @property
    def _scan_interval_s(self) -> float:
        if not self._folders.keeps_copies and not is_work_folder(self._folders.base):
            return math.inf
        has_work = (
            self._has_problems or self._nodes_to_check() or any(one.progress for one in self._published_findings or ())
        )
        return TROUBLE_SCAN_INTERVAL_S if self._supervisor.failures or has_work else SCAN_INTERVAL_S

    def _refresh(self) -> None:
        requests = [*(self._folders.base / RUN_NAME).glob(f"*{STORE_SUFFIX}")]
        try:
            for one in self._to_close:
                if one.failure and not one.is_detached:
                    self._folders.detach_folder(one)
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

    def _needs_work_folder(self) -> bool:
        """Return whether the host must switch to a work folder.

        A process cannot restart if the drive that contains its socket is full or read-only.
        """
        folders = self._folders
        if (
            not folders.is_server
            or is_work_folder(folders.base)
            or not folders.used_folders
            or folders.used_folders[0].hangs
        ):
            return False
        return not folders.can_run_without_work_folder()

    def _folders_of_members(self) -> dict[str, HostFolder | None]:
        members = self._folders.config.member if self._folders.is_server else ()
        return {node.name: self._folders.folder_of_node(node.name) for node in members}

    def _restart_moved_member(self, nursery: trio.Nursery) -> None:
        before, self._member_folders = self._member_folders, self._folders_of_members()
        if len(before) == 1 and before.keys() == self._member_folders.keys() and before != self._member_folders:
            for child in (one for one in self._supervisor.children if one.name in before and not one.paused):
                child.failed_starts = 0
                child.start_requested.set()
                nursery.start_soon(self._supervisor.end_process, child)

    def _react_to_drive_changes(self) -> None:
        """Restart the nodes of a drive that works again, and stop waiting for the nodes of a drive that hangs."""
        for child in self._supervisor.children:
            if (folder := self._folders.folder_of_node(child.name)) is None:
                continue
            child.is_replaceable = (
                len(self._folders.folders) > 1 and folder in self._folders.used_folders and not folder.problem
            )
            drive = folder.scan.identity, folder.problem, child.name in folder.scan.nodes
            if self._drives.get(child.name, drive) != drive:
                self._retried.discard(child.name)
                self._next_attempt_at.pop(child.name, None)
            self._drives[child.name] = drive
            if folder.hangs:
                self._supervisor.abandon_stuck_processes()
                if not child.was_ready:
                    child.failure = child.failure or f"{child.name} waits for {folder.path}"
            elif child.is_drive_failed:
                if child.is_replaceable:
                    child.start_requested.set()
            elif (
                child.given_up is not None and child.name not in self._retried and folder in self._folders.used_folders
            ):
                self._retried.add(child.name)
                child.start_requested.set()

    def _reason_host_cannot_serve(self) -> str:
        """Return the reason why this host cannot serve requests without an operator's help.

        The result is empty if the host can serve, or if the nodes of other hosts may take over.
        """
        for kind in (
            (ApiConfig,) if is_reachable_by_other_hosts(self._config) else (MemberConfig, ChunkdConfig, ApiConfig)
        ):
            children = [child for child in self._supervisor.children if isinstance(child.node, kind)]
            lost = [
                child
                for child in children
                if _has_failed_permanently(child) or child.failed_starts >= FAILED_STARTS_MAX
            ]
            if kind is MemberConfig and self._folders.layout.is_changing and len(lost) < len(children):
                continue  # while drives are being added or removed, the lost members may not be voters
            if lost and len(children) - len(lost) <= (len(children) // 2 if kind is MemberConfig else 0):
                causes = "; ".join(
                    f"{child.name}: {child.log.last_failure_reason() or child.failure}" for child in lost
                )
                advice = f". If the metadata is lost, run {self._folders.recovery_command()}" * (kind is MemberConfig)
                return f"this server cannot serve. {causes}{advice}"
        return ""

    def _findings(self) -> list[FolderFinding]:
        folders = self._folders
        remedy = self._remedy_that_keeps_failed_drives()
        found = [replace(one, remedy=remedy) if one.failure and remedy else one for one in folders.findings()]
        found += (finding for one in folders.folders for finding in self._rebuild_findings(one))
        changes = {str(one.path) for one in folders.folders if self._may_be_rebuilt(one)}
        if folders.needs_layout_change:
            changes.add(change := "removal" if folders.layout.leaving else "growth")
            found.append(replace(self._layout_change_finding(), since_ms=self._changes.began_ms(change)))
        if self._changes.store(changes):
            self._supervisor.changed.set()
        return found

    def _rebuild_findings(self, folder: HostFolder) -> list[FolderFinding]:
        """Return the entries of the status about the nodes that are being replaced in a folder, and about the data that
        a new drive still lacks."""
        path, nodes = str(enclosing_minio_folder(folder.path)), self._node_names_in_folder(folder)
        failures = self._failed_replacements
        found = [failures[name] for name in nodes if name in failures and not folder.scan.is_cancelled]
        has_no_disk = any(
            node.name in nodes and node.name not in folder.contents(self._folders.config).nodes
            for node in self._folders.config.chunkd
        )
        progress = FolderFinding("degraded", f"the server is rebuilding the data on {path}", folder=path, progress=True)
        if self._is_folder_being_rebuilt(folder):
            found.append(replace(progress, nodes=nodes))
        if not (self._may_be_rebuilt(folder) and (str(folder.path) in self._changes or (found and has_no_disk))):
            return found
        since_ms, cancel = self._changes.began_ms(str(folder.path)), ("disk", "replace", path, "--cancel")
        # The entry lists no nodes while they work, so that it does not hide their faults.
        return [replace(one, since_ms=since_ms, cancel=cancel) for one in found or [progress]]

    def _may_be_rebuilt(self, folder: HostFolder) -> bool:
        is_leaving = not {*self._folders.layout.leaving}.isdisjoint(self._node_names_in_folder(folder))
        return not (is_leaving or folder.failure) and (folder.hangs or folder in self._folders.used_folders)

    @property
    def _new_drives(self) -> list[HostFolder]:
        """The folders whose drive was replaced, and does not have all its data yet."""
        return [one for one in self._folders.folders if str(one.path) in self._changes]

    def _layout_change_finding(self) -> FolderFinding:
        folders, layout = self._folders, self._folders.layout
        drives, cancel = folders.staying_drive_count + len(folders.new_folders), tuple[str, ...]()
        if leaving := folders.leaving_folders:
            text = f"the server is taking out {', '.join(map(str, leaving))}"
            cancel = ("disk", "remove", str(leaving[0]), "--cancel")
        elif layout.is_reverting and drives <= layout.previous_drives:
            text = f"the server is returning to {plural(drives, 'drive')} after a cancelled change"
        elif drives <= layout.previous_drives:
            text = "the server is changing its layout"
            cancel = ("disk", "layout", "--cancel") if layout.undo else ()
        else:
            text = f"the server is growing to {plural(drives, 'drive')}"
            cancel = ("disk", "add", "--cancel")
        if self._reshape_error:
            return FolderFinding("degraded", f"{text}, but cannot continue yet: {self._reshape_error}", cancel=cancel)
        new = {name for one in self._added_folders if not one.problem for name in self._node_names_in_folder(one)}
        # List the new nodes in this entry of the cluster status, so that their brief downtime is not reported as a
        # separate problem.
        nodes = (*layout.leaving, *sorted(new - self._supervisor.failures.keys()))
        return FolderFinding("degraded", text, nodes=nodes, progress=True, cancel=cancel, drives=drives)

    def _remedy_that_keeps_failed_drives(self) -> str:
        """Return the remedy for the failed drives if objects need them or may need them, or else the empty string."""
        failed = [one for one in self._folders.folders if one.failure]
        is_needed = self._are_failed_drives_needed if failed == self._checked_failure[0] else None
        if len(self._folders.folders) == 1 or is_needed is False:
            return ""
        return _KEEP_DRIVE_REMEDY if is_needed else UNCHECKED_DRIVE_REMEDY * self._folders.has_quorum_on_working_drives

    def _is_folder_being_rebuilt(self, folder: HostFolder) -> bool:
        """Return whether a node in this working folder is being replaced, or is about to be."""
        names, now = self._node_names_in_folder(folder), trio.current_time()
        children = [one for one in self._supervisor.children if one.name in names and one.is_replaceable]
        if any(one.name in self._failed_replacements or one.name in self._folders.layout.leaving for one in children):
            return False
        held = folder.contents(self._folders.config).nodes
        return any(
            now < self._rebuilding_until.get(one.name, 0.0)
            or (
                now >= self._next_attempt_at.get(one.name, 0.0)
                and (_has_failed_permanently(one) or one.name not in held)
            )
            for one in children
        )

    async def _publish_findings(self, fatal: str) -> None:
        await trio.to_thread.run_sync(self._write_findings, self._findings(), fatal, abandon_on_cancel=True)

    def _write_findings(self, findings: list[FolderFinding], fatal: str) -> None:
        run = self._config.path(self._config.run)
        with suppress(OSError):
            if bool(fatal) != (run / FAILED_FILE).exists():
                (run / FAILED_FILE).touch() if fatal else (run / FAILED_FILE).unlink()
        if findings != self._published_findings:
            shown, self._published_findings = self._published_findings or [], findings
            with suppress(OSError):
                if not findings:
                    (run / FINDINGS_FILE).unlink()
                if findings:
                    (run / f"{FINDINGS_FILE}.new").write_bytes(msgspec.json.encode(findings))
                    (run / f"{FINDINGS_FILE}.new").replace(run / FINDINGS_FILE)
            # A finding also changes in fields that are not printed, such as its nodes during a growth.
            printed = set(map(self._folders.describe_finding, shown))
            for line in dict.fromkeys(map(self._folders.describe_finding, findings)):
                if line not in printed:
                    with suppress(OSError):  # the terminal may have been closed
                        print_message(line)

    # ---- failed drives

    async def _handle_failed_drives(self) -> None:
        """Stop the nodes on failed drives so that the drives can be unmounted, or restart them if the cluster needs
        them."""
        with suppress(TrilithError):
            failed = [one for one in self._folders.folders if one.failure]
            facts = await self._read_status()
            names = {name for one in failed for name in self._node_names_in_folder(one)}
            self._record_whether_drives_are_needed(failed, names, facts)
            voters = [one for one in facts["members"] if not one["joining"]]
            others = [one for one in voters if one["name"] not in names]
            has_quorum = 2 * len(others) > len(voters) and self._folders.has_quorum_on_working_drives
            is_spare = self._are_failed_drives_needed is False and has_quorum
            for child in [child for child in self._supervisor.children if child.name in names]:
                if is_spare:
                    await self._supervisor.stop_node_on_failed_drive(child)
                elif child.is_drive_failed:
                    child.start_requested.set()
            self._to_close = failed if is_spare else []
            if not all(one.is_detached for one in self._to_close):
                self._supervisor.changed.set()
        await trio.sleep(TROUBLE_SCAN_INTERVAL_S)
        self._is_handling_failed_drives = False

    def _record_whether_drives_are_needed(
        self, failed: list[HostFolder], nodes: set[str], facts: dict[str, Any]
    ) -> None:
        """Record whether objects need the failed drives, on which `nodes` run.

        An earlier answer is kept while the status has none and no other disk has failed. A drive also stays needed
        while chunks are lost, because reads from a failed drive make its replicas count as corrupt.
        """
        faulty = nodes | {one["name"] for one in facts["chunkds"] if one["state"] not in ("ok", "starting", "full")}
        is_same = failed == self._checked_failure[0] and faulty <= self._checked_failure[1]
        before, is_needed = self._are_failed_drives_needed if is_same else None, facts.get("needs_failed_disks")
        if is_needed is None or (before and (facts.get("under_replicated") or {}).get("lost")):
            is_needed = before
        self._checked_failure, self._are_failed_drives_needed = (failed, faulty), is_needed

    def _node_names_in_folder(self, folder: HostFolder | None) -> tuple[str, ...]:
        names = (child.name for child in self._supervisor.children)
        return tuple(sorted(name for name in names if folder and self._folders.folder_of_node(name) is folder))

    async def _read_status(self) -> dict[str, Any]:
        def request() -> dict[str, Any]:
            with HttpClient(
                local_root_connection_settings(self._config, self._supervisor.endpoints.operator), attempts=1
            ) as client:
                return decode(client.call("GET", "/status"), dict[str, Any])

        return await trio.to_thread.run_sync(request, abandon_on_cancel=True)

    # ---- replacing failed nodes, and adding drives

    @property
    def _is_layout_change_due(self) -> bool:
        return self._folders.needs_layout_change and trio.current_time() >= self._next_attempt_at.get(
            _RESHAPE_KEY, -math.inf
        )

    async def _run_next_recovery_or_layout_task(self) -> None:
        """Replace one failed node, or else continue adding or removing the server's drives. Only one task runs at a
        time, because each may change the metadata members."""
        with suppress(TrilithError):
            suspects, facts = self._nodes_to_check(), await self._read_status()
            if facts["leader"] and not await self._check_and_replace_nodes(suspects, facts):
                self._finish_rebuilds(facts)
                layout = self._folders.layout
                # A new disk that never starts keeps the server from being ready, and must still be removable.
                if self._is_layout_change_due and (facts["ready"] or layout.cancel or layout.leaving):
                    await self._change_server_layout()
                elif self._is_layout_change_due:
                    names = ", ".join(one["name"] for one in facts["chunkds"] if not one["registered"])
                    record_change_wait(self._folders.base, ChangeWait(f"{names or 'the server'} to start"))
        self._is_busy = False

    def _finish_rebuilds(self, facts: dict[str, Any]) -> None:
        """End the replacement of the drives whose nodes work, once the status reports no chunk left to repair."""
        lacking = facts["under_replicated"]
        if "replicas" not in facts["unknown"] and (lacking is None or lacking["chunks"] == lacking["lost"]):
            for one in self._new_drives:
                if not self._is_folder_being_rebuilt(one) and self._failed_replacements.keys().isdisjoint(
                    self._node_names_in_folder(one)
                ):
                    self._changes.finish(str(one.path))
                    self._supervisor.changed.set()

    async def _run_task(self, task: Task, folder: HostFolder | None = None) -> None:
        """Run a task until it finishes, or until the operator cancels the change that it makes."""
        self._task = trio.CancelScope(), folder
        with self._task[0]:
            await run_task_in_subprocess(self._config, task)

    def _stop_cancelled_task(self) -> None:
        (scope, folder), is_requested = self._task, bool(self._folders.layout.cancel)
        is_new_request = is_requested and not self._has_seen_cancel_request
        if is_new_request if folder is None else folder.scan.is_cancelled:
            scope.cancel()
        if is_new_request:
            self._next_attempt_at.pop(_RESHAPE_KEY, None)
        self._has_seen_cancel_request = is_requested

    async def _change_server_layout(self) -> None:
        self._added_folders += [one for one in self._folders.new_folders if one not in self._added_folders]
        try:
            await self._run_task(Reshape(tuple(str(one.path) for one in self._folders.new_folders)))
        except (TrilithError, OSError) as error:
            self._failures[_RESHAPE_KEY] += 1
            self._next_attempt_at[_RESHAPE_KEY] = trio.current_time() + RESHAPE_RETRY.delay_after_failures(
                self._failures[_RESHAPE_KEY]
            )
            # Do not report the first failure while adding or removing drives, because a leader election may have caused
            # it.
            self._reshape_error = str(error) if self._failures[_RESHAPE_KEY] > 1 else ""
        else:
            added = [name for one in self._added_folders for name in self._node_names_in_folder(one)]
            self._failures[_RESHAPE_KEY], self._reshape_error, self._added_folders = 0, "", []
            await trio.to_thread.run_sync(
                print_layout, self._folders, self._config, self._supervisor.endpoints, added, abandon_on_cancel=True
            )
        self._supervisor.changed.set()

    def _nodes_to_check(self) -> list[SupervisedNode]:
        """Return the nodes on working drives that have exited and are not being restarted, or that have not been
        checked since their process started."""
        return [
            child
            for child in self._supervisor.children
            if child.is_replaceable
            and trio.current_time() >= self._next_attempt_at.get(child.name, -math.inf)
            and not child.paused
            and child.name not in self._folders.layout.leaving
            and (
                _has_failed_permanently(child)
                or (child.was_ready and self._healthy_processes.get(child.name) is not child.process)
            )
        ]

    async def _check_and_replace_nodes(self, suspects: list[SupervisedNode], facts: dict[str, Any]) -> bool:
        """Check the nodes in `suspects` against the cluster status, and replace the first node that needs it. Returns
        whether a node needed replacement."""
        nodes = {node["name"]: node for kind in ("members", "chunkds") for node in facts[kind]}
        hosts = {"", *(nodes[one.name]["host"] for one in self._config.chunkd if one.name in nodes)}
        for child in suspects:
            node = nodes.get(child.name)
            if node is None or node["host"] not in hosts:  # the node was removed, or has moved to another host
                self._next_attempt_at[child.name] = trio.current_time() + REPLACEMENT_PERIOD_S
            elif _has_failed_permanently(child) or self._has_unfinished_replacement(child, node):
                await self._replace_node(child)
                return True  # check no more nodes: replacing this node has made the fetched cluster status stale
            elif node["up"] and node.get("state") != "starting":  # a disk that starts may turn out to be an old one
                self._healthy_processes[child.name] = child.process
                if self._failed_replacements.pop(child.name, None):
                    self._supervisor.changed.set()
        return False

    def _has_unfinished_replacement(self, child: SupervisedNode, node: dict[str, Any]) -> bool:
        """Return whether a running node still needs to be replaced.

        That is the case if its last replacement was interrupted, or if its old drive is mounted again.
        """
        folder = self._folders.folder_of_node(child.name)
        return node.get("state") == "new_disk" or bool(folder and child.name in folder.scan.replacing)

    async def _replace_node(self, child: SupervisedNode) -> None:
        name, folder = child.name, self._folders.folder_of_node(child.name)
        path = enclosing_minio_folder(folder.path) if folder else ""
        self._rebuilding_until[name] = math.inf
        self._supervisor.changed.set()
        try:
            await self._run_task(ReplaceNode(name), folder)
        except (TrilithError, OSError) as error:
            self._failures[name] += 1
            self._next_attempt_at[name] = trio.current_time() + RETRY.delay_after_failures(self._failures[name])
            # Not a failure: the operator is replacing the node manually.
            if not (isinstance(error, TrilithError) and error.code == "ReplacementUnderWay"):
                text = f"the server could not rebuild the data on {path} yet ({name}: {error})"
                self._failed_replacements[name] = FolderFinding("degraded", text, folder=str(path))
        else:
            self._healthy_processes[name] = child.process
            del self._failures[name]
            self._failed_replacements.pop(name, None)
            self._next_attempt_at[name] = self._replaced_at.get(name, -math.inf) + REPLACEMENT_PERIOD_S
            self._replaced_at[name] = trio.current_time()
        # Gives the API processes time to connect to the new node.
        self._rebuilding_until[name] = trio.current_time() + TROUBLE_SCAN_INTERVAL_S
        self._supervisor.changed.set()


def _has_failed_permanently(child: SupervisedNode) -> bool:
    return child.given_up is not None and not child.start_requested.is_set()


def _has_exited(child: SupervisedNode) -> bool:
    return not child.paused and child.process is not None and child.process.returncode is not None
