"""The input of each status section (`StatusInputs`), and its output (`SectionReport`): metrics, and findings, which
report problems or give advice."""

import math
import re
import shlex
import time
from collections.abc import Awaitable, Callable, Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple, cast

import trio
from msgspec.structs import replace

from api.core.data.nodes import Nodes, NodeState
from api.core.data.worker_reports import ClusterWorkerStates
from api.core.kms.problems import KeyHealthChecker
from api.operator.process import PendingFence
from api.operator.schema import BacklogFacts, Finding, Severity, StatusFacts
from api.runtime.http.counters import MetricDefinition
from api.runtime.http.timestamps import iso_time
from chunkd.protocol.messages import NodeStatus
from cluster.config import Config
from cluster.feature_level import LEVEL_MIN
from cluster.limits import Limits
from cluster.local.hints import trilith_executable
from cluster.planner.model import BucketUsage
from cluster.work_folder import FolderFinding
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient
from metaraft.protocol.messages import MemberStatus
from metaraft.protocol.model import Scheme, SpaceInfo

FAILING_S = 10.0
"""The time after which failing background work counts as stuck. It allows several retries, and is longer than a leader
election."""

STALLED_S = 900.0
"""The time after which background work that reports neither an error nor progress counts as stuck. Some steps scan all
rows, so it is long."""

STARTING_S = 120.0
"""The time after the start of a whole cluster within which its other hosts are expected to be up."""

NAMES_MAX = 5
"""The maximum number of names that one entry of the status report lists."""

_NUMBER = re.compile(r"(?<!\S)[\d,]+(\.\d+)?( ([KMGTP]i)?B)?(?!\S)")

type MetricTable = tuple[tuple[str, ...], Iterable[MetricDefinition[Any]], list[tuple[tuple[str, ...], Any]]]
"""A table of metrics: the label names, the metric definitions, and the items to measure with their label values."""


@dataclass(frozen=True)
class Certificate:
    """A TLS certificate of this host. `renewal` has the arguments of the command that renews it, or is empty."""

    name: str
    file: Path
    expires_s: float
    renewal: tuple[str, ...]


@dataclass(frozen=True)
class AddressCheck:
    """The result of checking this host's address.

    `lost` is the address that the host no longer has, and `likely` its probable new address. `is_pending` means that an
    address change has not reached the cluster yet.
    """

    lost: str = ""
    likely: str = ""
    is_pending: bool = False


class RootCause(NamedTuple):
    """The root cause of several status findings: a failed drive, a lost host, or a change of a server's drives.

    It explains the faults of its `nodes`, and of all nodes on its `host`. `name` is the same in all processes. `remedy`
    is the advice that ends the finding's text, after the sentence that says whether clients are served and data is at
    risk. `drives` is the number of drives after an addition or a removal of drives.
    """

    name: str
    nodes: Collection[str] = ()
    remedy: str = ""
    host: str | None = None
    drives: int = 0


class ClassifiedFinding(NamedTuple):
    """An entry of the status report, with the attributes by which `api.operator.status.causes` assigns it to a root
    cause."""

    finding: Finding
    node: str
    cause: RootCause | None
    is_effect: bool


@dataclass
class StatusPollState:
    """The state that an API process keeps between status polls, such as facts that a node cannot report while down."""

    drives: dict[int, str] = field(default_factory=dict)  # the drive of each member, by the member's slot
    disk_drives: dict[str, str] = field(default_factory=dict)  # the drive of each chunk daemon
    hosts: dict[str, str] = field(default_factory=dict)  # the host of each chunk daemon
    # The last known folder of each node, keyed by host and node name. An empty node name means the cluster folder.
    folders: dict[tuple[str, str], str] = field(default_factory=dict)
    commands: dict[str, str] = field(default_factory=dict)  # how each host was started: `up`, `server` or `autojoin`
    # For each full disk, all disks that existed when it became full.
    disks_when_full: dict[str, set[str]] = field(default_factory=dict)
    listed_hosts: list[str] = field(default_factory=list)  # autojoin's hosts, from the last successful read of the list
    listing_error: str = ""
    # Limits the threads that read autojoin's list of hosts.
    host_list_limiter: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(1))
    # Limits the threads that check this host's address.
    address_limiter: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(1))
    # Limits the threads that probe each daemon's folder.
    folder_limiters: dict[str, trio.CapacityLimiter] = field(default_factory=dict)
    has_caught_up: bool = False  # whether the cluster has fully recovered since this host started
    # Unix time of the first status poll that found a quorum after an outage; infinite during an outage.
    quorum_since_s: float = 0.0
    # Cache of the buckets that use each erasure coding scheme. The first element is the cache's expiry time.
    schemes: tuple[float, dict[Scheme, list[str]]] = (-math.inf, {})
    # Cache of the buckets' usage, for the planner of a server's layout. The first element is the cache's expiry time.
    bucket_usage: tuple[float, tuple[BucketUsage, ...]] = (-math.inf, ())
    # The buckets with few copies whose owners are known to have chosen that number.
    chosen_buckets: set[str] = field(default_factory=set)
    # Cache of the advice on stored permissions: its access revision, the earliest time of the next scan, and its texts.
    grants: tuple[int, float, list[str]] = (-1, -math.inf, [])
    # Cache of the LDAP check: its expiry time, the missing policies and the failing servers.
    ldap: tuple[float, list[str], list[str]] = (-math.inf, [], [])
    addresses: dict[str, set[str]] = field(default_factory=dict)  # DNS cache: the addresses of each host name
    resolved_until: dict[str, float] = field(default_factory=dict)  # the expiry time of each DNS cache entry
    # Limits the threads for LDAP and DNS calls.
    external_limiter: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(8))
    # Limits the inspection of MinIO's folders to one thread, because a drive may hang.
    minio_folders: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(1))
    # The folders with MinIO's files, and whether MinIO has run since the takeover.
    minio_found: tuple[list[Path], bool] | None = None


@dataclass
class StatusInputs:
    """The data collected from all nodes for one status poll, which is the input of every status section. Each section
    adds its results to `facts`, the response.

    `space` (the registered disks, from the metadata) is None without a quorum, and while the store `is_upgrading`.
    """

    config: Config
    meta: MetaClient
    nodes: Nodes
    keys: KeyHealthChecker
    memory: StatusPollState
    members: list[MemberStatus]
    daemons: list[NodeState]
    space: SpaceInfo | None
    facts: StatusFacts
    workers: ClusterWorkerStates
    calls: MetaCalls
    certificates: list[Certificate]
    address: AddressCheck = field(default_factory=AddressCheck)
    account: str = ""  # the account of the root key
    restarting: set[str] = field(default_factory=set)  # hosts that were stopped cleanly, or are starting
    folder_problems: list[FolderFinding] = field(default_factory=list)  # as this host's supervisor reports them
    # Nodes whose state is already explained by a status entry about their host or folder.
    covered: set[str] = field(default_factory=set)
    pending_fence: PendingFence | None = None
    has_unconverted_single_copies: bool = False  # whether objects may have one copy although no bucket has
    _shared: dict[object, Any] = field(default_factory=dict)
    _locks: dict[object, trio.Lock] = field(default_factory=dict)

    @property
    def is_upgrading(self) -> bool:
        """Whether the members have a leader, but have not raised the store to `LEVEL_MIN` yet."""
        return any(one.name == self.facts.leader and one.level < LEVEL_MIN for one in self.members)

    @property
    def serving_disks(self) -> dict[bytes, NodeStatus | None]:
        """The disks whose replicas count as available, each with its latest status."""
        pairs = zip(self.facts.chunkds, self.daemons, strict=True)
        return {
            node.disk_id: node.status for one, node in pairs if one.state in ("ok", "starting", "full", "read_only")
        }

    @property
    def statuses(self) -> list[NodeStatus]:
        """The latest statuses of the available disks that have sent one."""
        return [status for status in self.serving_disks.values() if status is not None]

    @property
    def writable_statuses(self) -> list[NodeStatus]:
        """The statuses of the available disks whose free space can be used."""
        return [status for status in self.statuses if status.state != "read_only"]

    @property
    def is_outdated(self) -> bool:
        """Whether the leader serves nothing because a mirror is newer than the metadata."""
        is_refused = self.space is None and self.facts.leader is not None
        return is_refused and any(one.mirror and one.mirror.ahead for one in self.members)

    @property
    def is_member_paired(self) -> bool:
        """Whether the only member commits together with its mirror, which replaces it if its drive is lost."""
        return any(one.mirror and one.mirror.is_paired for one in self.members)

    @property
    def limits_for_usable_space(self) -> Limits:
        """The limits whose reserves the usable space excludes on each disk.

        Disks fill up together, so the members' reserve applies to all disks if a member shares a drive with one. It
        always applies on a server, as in `cluster.planner.space`, because a server moves its members between drives.
        No space is usable while the metadata refuses writes.
        """
        if any(one.refusal for one in self.members if one.name == self.facts.leader):
            return replace(self.config.limits, free_percent_min=100)
        drives = {self.memory.drives.get(one.slot) for one in self.members}
        if self.config.is_server or any(one.volume.drive in drives for one in self.statuses):
            return self.config.limits
        return replace(self.config.limits, free_bytes_min=0, free_percent_min=0)

    async def read_once_per_poll[T](self, read: Callable[[StatusInputs], Awaitable[T]]) -> T:
        """Return the result of `read`, which several status sections need. The function runs only once per status
        poll."""
        async with self._locks.setdefault(read, trio.Lock()):
            if read not in self._shared:
                self._shared[read] = await read(self)
        return cast(T, self._shared[read])


class SectionReport:
    """Collects the findings (reported problems and advice) and the metrics of one status section.

    `before` has the times at which the section's earlier polls first saw each problem (the `seen` of its previous
    report), or is None.
    """

    def __init__(self, subject: str, survey: StatusInputs, before: Mapping[Hashable, float] | None) -> None:
        self.classified: list[ClassifiedFinding] = []
        self.backlogs: list[BacklogFacts] = []
        self.tables: list[MetricTable] = []
        self.seen: dict[Hashable, float] = {}
        # Whether this section is measuring how long a condition has lasted, so a later status poll may report it as a
        # problem.
        self.is_timing = False
        self._subject = subject
        self._survey = survey
        self._before = before

    @property
    def findings(self) -> list[Finding]:
        return [one.finding for one in self.classified]

    def add(
        self,
        severity: Severity,
        text: str,
        *arguments: str,
        host: str | None = None,
        node: str = "",
        since_ms: int | None = None,
        passing: bool = False,
        progress: bool = False,
        cause: RootCause | None = None,
        is_effect: bool = False,
        folder: str = "",
        waits_for: tuple[str, ...] = (),
        cancel: tuple[str, ...] = (),
    ) -> None:
        """Add a finding (an entry that describes a problem or gives advice) to the status report.

        `arguments` are the arguments of the suggested `trilith` command, which runs on `host` (by default this
        process's host). `node` is the faulty process. `since_ms` must be a stored time. `passing` and `progress` are as
        in `Finding`. `is_effect` marks a finding that any failed drive or lost host would explain. `cancel` has the
        arguments of the command that cancels the work in progress.
        """
        facts, folders = self._survey.facts, self._survey.memory.folders
        own = next((one.host for one in facts.services if one.name == facts.api.name), "")
        is_here = host is None or len(facts.hosts) == 1 or host == own != ""
        has_location = bool(arguments or folder) or host is not None
        host = own if host is None else host
        base = self._survey.config.home if is_here else folders.get((host, ""), "")
        command = shlex.join(_with_cluster_folder(arguments, base))
        # The cluster folder is unknown, and `up` in a wrong folder would create a cluster. So put a placeholder that a
        # shell rejects into the suggested command.
        if not base and arguments[:1] == ("up",):
            command += " --dir <FOLDER>"
        command = f"{trilith_executable() if is_here else 'trilith'} {command}" if arguments else ""
        seen = iso_time(int(1000 * self._first_seen((_NUMBER.sub("", text), arguments), time.time())))
        since = None if since_ms is None else iso_time(since_ms)
        location = (host, folder or folders.get((host, node), base)) if has_location else ("", "")
        finding = Finding(severity, text, self._subject, *location, since, seen, command, passing or progress, progress)
        undo = f"{trilith_executable()} {shlex.join(_with_cluster_folder(cancel, base))}" if cancel else ""
        finding = replace(finding, waits_for=waits_for, cancel_command=undo, change=" ".join(cancel[1:-1]))
        self.classified.append(ClassifiedFinding(finding, node, cause, is_effect or progress))

    def add_stalled(self, text: str, since_ms: int | None = None, holder: str | None = None) -> None:
        """Add an entry to the status report about work that makes no progress without an error, and suggest restarting
        its steward (the process that runs background work).

        `holder` is the steward that is responsible for the work; by default, the steward that holds the cluster-wide
        lease.
        """
        holder = holder or self._survey.workers.steward
        stewards = [one for one in self._survey.facts.services if one.role == "steward"]
        if steward := max(stewards, key=lambda one: one.name == holder, default=None):
            self.add("degraded", text, "process", "restart", steward.name, host=steward.host, since_ms=since_ms)
        else:
            self.add("degraded", f"{text}; the cluster has no steward", since_ms=since_ms)

    def is_work_failing_persistently(self, *attempt: Hashable, age_s: float = math.inf) -> bool:
        """Return whether every status poll in the last `FAILING_S` has found the same work failing. The values
        `attempt` identify the work.

        A process that has just started has no earlier polls, and uses the age of the work, `age_s`, instead.
        """
        now, self.is_timing = trio.current_time(), True
        return now - self._first_seen(attempt, now - age_s if self._before is None else now) >= FAILING_S

    def is_work_stalled(self, *progress: Hashable, extra_s: float = 0.0) -> bool:
        """Return whether every status poll in the last `STALLED_S` plus `extra_s` has found the same `progress` values,
        so that the work has not advanced."""
        now, self.is_timing = trio.current_time(), True
        return now - self._first_seen(progress, now) >= STALLED_S + extra_s

    def _first_seen(self, key: Hashable, now: float) -> float:
        return self.seen.setdefault(key, (self._before or {}).get(key, now))

    def add_metrics[T](self, rows: Iterable[MetricDefinition[T]], items: Iterable[T], **labels: str) -> None:
        """Add metrics with one series for each item. `labels` maps each label to the item's attribute with its
        value."""
        labelled = [(tuple(getattr(one, name) for name in labels.values()), one) for one in items]
        self.tables.append((tuple(labels), rows, labelled))

    def add_state_metric(
        self,
        name: str,
        text: str,
        labels: tuple[str, ...],
        possible: Collection[str],
        current: Iterable[tuple[str, ...]],
    ) -> None:
        """Add a gauge with one series per possible state, which is 1 for an item's current state and 0 otherwise.

        The state is the last label of each item.
        """
        items = [((*item, one), one == state) for *item, state in current for one in dict.fromkeys((*possible, state))]
        self.tables.append((labels, [(name, text, float)], items))


def _with_cluster_folder(arguments: Sequence[str], folder: str) -> list[str]:
    """Add the option `--dir FOLDER` to the arguments of a command, unless `folder` is empty. It precedes any `--`."""
    at = arguments.index("--") if "--" in arguments else len(arguments)
    return [*arguments[:at], *(("--dir", folder) if folder else ()), *arguments[at:]]


def join_names(names: Sequence[str]) -> str:
    """Join the first `NAMES_MAX` names with commas, and add how many more there are."""
    more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
    return ", ".join(names[:NAMES_MAX]) + more
