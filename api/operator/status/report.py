"""What a subject of the status starts from, and what it reports: findings and metrics."""

import math
import re
import shlex
import time
from collections.abc import Awaitable, Callable, Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple, cast

import trio

from api.core.data.nodes import Nodes, NodeState
from api.core.data.worker_reports import ClusterWorkers
from api.core.kms.problems import KeyProblems
from api.operator.schema import BacklogFacts, Finding, Severity, StatusFacts
from api.runtime.http.counters import Row
from api.runtime.http.timestamps import iso_time
from chunkd.protocol.messages import NodeStatus
from cluster.config import Config
from cluster.local.hints import program
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient
from metaraft.protocol.messages import MemberStatus
from metaraft.protocol.model import Scheme, SpaceInfo

FAILING_S = 10.0
"""Work that has failed for this long is stuck (several retries, and longer than an election)."""

STALLED_S = 900.0
"""Work that has neither failed nor advanced for this long is stuck (some steps scan all rows)."""

STARTING_S = 120.0
"""After the start of a whole cluster, its other hosts are expected within this time."""

NAMES_MAX = 5
"""Names in one sentence."""

_NUMBER = re.compile(r"(?<!\S)[\d,]+(\.\d+)?( ([KMGTP]i)?B)?(?!\S)")

type Table = tuple[tuple[str, ...], Iterable[Row[Any]], list[tuple[tuple[str, ...], Any]]]
"""The names of labels, some metrics, and the items to measure with the values of their labels."""


@dataclass(frozen=True)
class Certificate:
    """A certificate of this host. `renewal` is the command that replaces it, if one does."""

    name: str
    file: Path
    expires_s: float
    renewal: tuple[str, ...]


@dataclass(frozen=True)
class OwnAddress:
    """The address that this host has `lost`, its `likely` new one, and whether the cluster has yet to learn of one."""

    lost: str = ""
    likely: str = ""
    is_pending: bool = False


class Cause(NamedTuple):
    """A failed drive, a lost host, or a change of a server's drives. It explains the faults of its `nodes`, and of all
    nodes on its `host`. `name` is the same in all processes. `remedy` follows the sentence about clients and data."""

    name: str
    nodes: Collection[str] = ()
    remedy: str = ""
    host: str | None = None


class Noted(NamedTuple):
    """A finding with what `api.operator.status.causes` needs to know about it."""

    finding: Finding
    node: str
    cause: Cause | None
    is_effect: bool


@dataclass
class Memory:
    """What an API process remembers between two readings, because a node that is down cannot report it."""

    drives: dict[int, str] = field(default_factory=dict)  # by slot
    disk_drives: dict[str, str] = field(default_factory=dict)  # by chunk daemon
    hosts: dict[str, str] = field(default_factory=dict)  # by chunk daemon
    folders: dict[tuple[str, str], str] = field(default_factory=dict)  # by host and node; without a node, the cluster's
    commands: dict[str, str] = field(default_factory=dict)  # by host: `up`, `server` or `autojoin`
    disks_when_full: dict[str, set[str]] = field(default_factory=dict)  # by full disk: all disks when it became full
    listed_hosts: list[str] = field(default_factory=list)  # of autojoin, when the list was last readable
    listing_error: str = ""
    listing: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(1))  # for that list
    looking: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(1))  # for the own address
    probing: dict[str, trio.CapacityLimiter] = field(default_factory=dict)  # for the folder of each chunk daemon
    has_caught_up: bool = False  # whether a reading has found that the cluster lacks nothing of this host
    quorum_since_s: float = 0.0  # Unix time of the first reading after an outage; infinite during one
    schemes: tuple[float, dict[Scheme, list[str]]] = (-math.inf, {})  # until when they are fresh, and their buckets
    ldap: tuple[float, list[str], list[str]] = (-math.inf, [], [])  # until when, missing policies, failing servers
    addresses: dict[str, set[str]] = field(default_factory=dict)  # by host name
    resolved_until: dict[str, float] = field(default_factory=dict)  # by host name
    outside: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(8))  # for LDAP and DNS
    minio_folders: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(1))  # a drive may hang
    minio_found: tuple[list[Path], bool] | None = None  # the folders with MinIO's files, and whether MinIO has run


@dataclass
class Survey:
    """What the nodes have reported for one reading. The subjects add their fields to `facts`. `space` is None without
    a quorum."""

    config: Config
    meta: MetaClient
    nodes: Nodes
    keys: KeyProblems
    memory: Memory
    members: list[MemberStatus]
    daemons: list[NodeState]
    space: SpaceInfo | None
    facts: StatusFacts
    workers: ClusterWorkers
    calls: MetaCalls
    certificates: list[Certificate]
    address: OwnAddress = field(default_factory=OwnAddress)
    account: str = ""  # of the root key
    restarting: set[str] = field(default_factory=set)  # hosts that were stopped in order, or are starting
    covered: set[str] = field(default_factory=set)  # nodes whose state the finding of a host or folder explains
    is_at_risk: bool = False  # whether some chunks would not survive the loss of an additional zone
    _shared: dict[object, Any] = field(default_factory=dict)
    _locks: dict[object, trio.Lock] = field(default_factory=dict)

    @property
    def serving(self) -> dict[bytes, NodeStatus | None]:
        """The disks whose replicas count, with their last status."""
        pairs = zip(self.facts.chunkds, self.daemons, strict=True)
        return {
            node.disk_id: node.status for one, node in pairs if one.state in ("ok", "starting", "full", "read_only")
        }

    @property
    def statuses(self) -> list[NodeStatus]:
        """The statuses of the serving disks that have sent one."""
        return [status for status in self.serving.values() if status is not None]

    async def shared[T](self, read: Callable[["Survey"], Awaitable[T]]) -> T:
        """The result of a read that several subjects need. The read runs once."""
        async with self._locks.setdefault(read, trio.Lock()):
            if read not in self._shared:
                self._shared[read] = await read(self)
        return cast(T, self._shared[read])


class Report:
    """The findings and metrics of one subject. `before` is `seen` of the subject's previous report, if there is one."""

    def __init__(self, subject: str, survey: Survey, before: Mapping[Hashable, float] | None) -> None:
        self.noted: list[Noted] = []
        self.backlogs: list[BacklogFacts] = []
        self.tables: list[Table] = []
        self.seen: dict[Hashable, float] = {}
        self.is_timing = False  # whether a later reading may turn this one into a problem
        self._subject = subject
        self._survey = survey
        self._before = before

    @property
    def findings(self) -> list[Finding]:
        return [one.finding for one in self.noted]

    def add(
        self,
        severity: Severity,
        text: str,
        *words: str,
        host: str | None = None,
        node: str = "",
        since_ms: int | None = None,
        passing: bool = False,
        progress: bool = False,
        cause: Cause | None = None,
        is_effect: bool = False,
        folder: str = "",
    ) -> None:
        """Add a finding. `words` are its command, which runs on `host`; by default that is the host of this process.
        `node` is the process at fault. `since_ms` must be a stored time. `passing` and `progress` are as in
        `Finding`. A finding that `is_effect` follows from any failed drive or lost host, if there is one."""
        facts, folders = self._survey.facts, self._survey.memory.folders
        own = next((one.host for one in facts.services if one.name == facts.api.name), "")
        is_here = host is None or len(facts.hosts) == 1 or host == own != ""
        has_place = bool(words or folder) or host is not None
        host = own if host is None else host
        base = self._survey.config.home if is_here else folders.get((host, ""), "")
        command = shlex.join((*words, "--dir", base) if base else words)
        if not base and words[:1] == ("up",):  # `up` would create a cluster in any other folder; a shell refuses this
            command += " --dir <FOLDER>"
        command = f"{program() if is_here else 'trilith'} {command}" if words else ""
        seen = iso_time(int(1000 * self._first_seen((_NUMBER.sub("", text), words), time.time())))
        since = None if since_ms is None else iso_time(since_ms)
        place = (host, folder or folders.get((host, node), base)) if has_place else ("", "")
        finding = Finding(severity, text, self._subject, *place, since, seen, command, passing or progress, progress)
        self.noted.append(Noted(finding, node, cause, is_effect or progress))

    def add_stalled(self, text: str, since_ms: int | None = None, holder: str | None = None) -> None:
        """Add a finding about work that stands still without an error. `holder` is the steward that has this work; by
        default it is the holder of the lease."""
        holder = holder or self._survey.workers.steward
        stewards = [one for one in self._survey.facts.services if one.role == "steward"]
        if steward := max(stewards, key=lambda one: one.name == holder, default=None):
            self.add("degraded", text, "process", "restart", steward.name, host=steward.host, since_ms=since_ms)
        else:
            self.add("degraded", f"{text}; the cluster has no steward", since_ms=since_ms)

    def is_failing(self, *attempt: Hashable, age_s: float = math.inf) -> bool:
        """Whether each reading for FAILING_S has found this attempt failed. A process that has just started has no
        readings, and judges by the age of the work."""
        now, self.is_timing = trio.current_time(), True
        return now - self._first_seen(attempt, now - age_s if self._before is None else now) >= FAILING_S

    def is_stalled(self, *progress: Hashable, extra_s: float = 0.0) -> bool:
        """Whether each reading for STALLED_S and `extra_s` has found the same progress."""
        now, self.is_timing = trio.current_time(), True
        return now - self._first_seen(progress, now) >= STALLED_S + extra_s

    def _first_seen(self, key: Hashable, now: float) -> float:
        return self.seen.setdefault(key, (self._before or {}).get(key, now))

    def measure[T](self, rows: Iterable[Row[T]], items: Iterable[T], **labels: str) -> None:
        """Add metrics with a series for each item. `labels` names the attribute that has each label's value."""
        labelled = [(tuple(getattr(one, name) for name in labels.values()), one) for one in items]
        self.tables.append((tuple(labels), rows, labelled))

    def measure_states(
        self,
        name: str,
        text: str,
        labels: tuple[str, ...],
        possible: Collection[str],
        present: Iterable[tuple[str, ...]],
    ) -> None:
        """Add a gauge that is 1 for an item's present state, which is its last label, and 0 for the other states."""
        items = [((*item, one), one == state) for *item, state in present for one in dict.fromkeys((*possible, state))]
        self.tables.append((labels, [(name, text, float)], items))


def listed(names: Sequence[str]) -> str:
    """The first names, and how many more there are."""
    more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
    return ", ".join(names[:NAMES_MAX]) + more
