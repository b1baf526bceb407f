"""`GET /status`: the state of the cluster as JSON, from the point of view of this API process.

All members are queried concurrently and each reports its own state, so this works without a quorum and is not
linearizable. Then all sections of the status, which the code calls subjects, are read concurrently. The most severe
problem that any section reports decides the state.
"""

from collections import Counter
from collections.abc import Collection, Container, Hashable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import get_args

import trio
from msgspec.structs import asdict
from quart import Blueprint, ResponseReturnValue, jsonify

from api.core.data.layout import capacity_of_responding_disks, group_by
from api.core.data.nodes import Nodes
from api.core.data.space import METADATA_SHARE
from api.core.data.worker_reports import read_workers
from api.core.kms.problems import KeyHealthChecker
from api.operator.growth import GrowthTracker
from api.operator.process import ApiProcessState
from api.operator.request import NO_STORE
from api.operator.schema import BacklogFacts, Finding, Severity, StatusFacts, UnderReplicatedFacts
from api.operator.status import (
    backups,
    bucket_snapshots,
    certificates,
    classes,
    codings,
    disks,
    edges,
    encryption,
    feeds,
    folders,
    garbage,
    grants,
    host_sync,
    hosts,
    inventory,
    jobs,
    layout,
    ldap,
    level,
    lifecycle,
    members,
    mirrors,
    notifications,
    packs,
    pause,
    protection,
    proxies,
    public_url,
    quotas,
    replicas,
    replication,
    rewrites,
    services,
    settings,
    slices,
    speed,
    standbys,
    stopping,
    takeover,
    workers,
)
from api.operator.status.causes import DRIVE_LOSS_NOT_TOLERATED_YET, merge_findings_by_root_cause
from api.operator.status.growth import report_growth
from api.operator.status.report import MetricTable, SectionReport, StatusInputs, StatusPollState
from api.operator.status.tolerance import add_tolerance
from api.runtime.http.counters import MetricDefinition
from api.runtime.openapi.operations import described
from cluster.config import Config
from cluster.errors import TrilithError
from cluster.feature_level import LEVEL_MIN
from cluster.text import plural
from cluster.waits import PressureGauge
from cluster.work_folder import read_folder_problems
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient
from metaraft.protocol.model import ErasureCoded, Scheme

NODE_SECTIONS = {
    "hosts": hosts.read,
    "folders": folders.read,
    "members": members.read,
    "level": level.read,
    "disks": disks.read,
    "packs": packs.read,
    "mirrors": mirrors.read,
    "services": services.read,
    "workers": workers.read,
    "garbage": garbage.read,
    "certificates": certificates.read,
    "speed": speed.read,
    "proxies": proxies.read,
    "settings": settings.read,
}
"""The readers of the status sections that need no quorum.

The first two readers record the nodes whose faults they have already reported, so that the other sections skip these
nodes.
"""

METADATA_SECTIONS = {
    "replicas": replicas.read,
    "protection": protection.read,
    "codings": codings.read,
    "layout": layout.read,
    "classes": classes.read,
    "encryption": encryption.read,
    "replication": replication.read,
    "notifications": notifications.read,
    "feeds": feeds.read,
    "lifecycle": lifecycle.read,
    "bucket_snapshots": bucket_snapshots.read,
    "jobs": jobs.read,
    "inventory": inventory.read,
    "rewrites": rewrites.read,
    "slices": slices.read,
    "quotas": quotas.read,
    "grants": grants.read,
    "host_sync": host_sync.read,
    "public_url": public_url.read,
    "ldap": ldap.read,
    "edges": edges.read,
    "standbys": standbys.read,
    "backups": backups.read,
    "pause": pause.read,
    "takeover": takeover.read,
}

SUBJECTS = (*NODE_SECTIONS, *METADATA_SECTIONS)

FINDINGS_MAX = 10
"""The maximum number of findings (reported problems and advice) per section and severity in the status response.
Additional findings are only counted."""

_NOT_NULLABLE = {"crowded": "protection", "wrong_zones": "protection", "clock_unconfirmed_s": "lifecycle"} | {
    name: name for name in ("codings", "classes", "notifications", "edges")
}
"""The fields that are omitted from the status while their section is unknown, because the schema does not allow null
there."""

_SEVERITIES: tuple[Severity, ...] = get_args(Severity.__value__)
_STATES = ("ok", "degraded", "unavailable")
_KNOWN: MetricDefinition[bool] = ("trilith_subject_known", "Whether this section of the status could be read.", float)
_FINDINGS: MetricDefinition[int] = (
    "trilith_findings",
    "Findings that `trilith status` shows, excluding progress reports.",
    float,
)
_FAILED: MetricDefinition[int] = ("trilith_failed", "A drive that has failed, or a host that is down.", float)
_BACKLOGS: tuple[MetricDefinition[BacklogFacts], ...] = (
    ("trilith_backlog_items", "Replicas or chunks that background work has left.", lambda one: one.left),
    ("trilith_backlog_bytes", "Bytes that background work has left to process.", lambda one: one.left_bytes),
    ("trilith_backlog_items_per_second", "Items per second that background work processes.", lambda one: one.per_s),
    (
        "trilith_backlog_left_seconds",
        "Time until the backlog is done at the current rate.",
        lambda one: one.seconds_left,
    ),
)


def status_blueprint(status: StatusReader) -> Blueprint:
    """Return the route `/status`."""
    blueprint = Blueprint("status", __name__)

    @blueprint.route("/status", methods=["GET", "HEAD"])
    @described(action="trilith:ReadStatus", returns=StatusFacts)
    async def get_status() -> ResponseReturnValue:
        """Return the state of the cluster, with its problems and recommendations."""
        facts = await status.read()
        known = {name: one for name, one in asdict(facts).items() if _NOT_NULLABLE.get(name) not in facts.unknown}
        return jsonify(known), NO_STORE

    return blueprint


class StatusReader:
    """Reads the state of the cluster."""

    def __init__(
        self,
        config: Config,
        meta: MetaClient,
        nodes: Nodes,
        process: ApiProcessState,
        keys: KeyHealthChecker,
        account: str,
    ) -> None:
        self._config = config
        self._meta = meta
        self._nodes = nodes
        self._process = process
        self._keys = keys
        self._account = account
        self._memory = StatusPollState()
        self._pressure = PressureGauge()
        self._growth = GrowthTracker(config, process.name, MetaCalls(meta, config.timings))
        self._seen: dict[str, dict[Hashable, float]] = {}
        self._is_timing = False

    async def read(self) -> StatusFacts:
        """Return the current status of the cluster."""
        return (await self.read_with_metrics())[0]

    async def read_usable_bytes(self, scheme: Scheme) -> int | None:
        """Estimate how many more bytes of objects fit into a bucket with this scheme; None means unknown."""
        facts = await self.read()
        if isinstance(scheme, ErasureCoded):
            return next((one.usable_bytes for one in facts.codings if (one.k, one.m) == (scheme.k, scheme.m)), None)
        return facts.usable_bytes and facts.usable_bytes * facts.copies // scheme.n

    async def poll(self) -> StatusFacts:
        """Return the status like `read`, and also sample the resource pressure and the growth. For periodic polling."""
        self._nodes.workers.pressure = self._pressure.read()
        await self._growth.sample_space_usage_if_due(facts := await self.read())
        return facts

    def can_skip_poll(self) -> bool:
        """Return whether the periodic status poll can be skipped, and sample the resource pressure.

        The poll can be skipped if this host has joined the cluster, and no status section is measuring how long a
        problem has lasted.
        """
        self._nodes.workers.pressure = self._pressure.read()
        return not (self._is_timing or self._nodes.workers.joining)

    @property
    def has_recovered_since_start(self) -> bool:
        """Whether any status poll has found that the cluster has fully recovered since this host started."""
        return self._memory.has_caught_up

    async def read_with_metrics(self) -> tuple[StatusFacts, list[MetricTable]]:
        """Return the status of the cluster, and its metrics. A section that could not be read has no metrics."""
        survey = await self.collect_status_inputs()
        reports = {name: SectionReport(name, survey, self._seen.get(name)) for name in ("status", *SUBJECTS)}
        causes = await _read_sections(survey, reports)
        facts, overall = survey.facts, reports["status"]
        facts.unknown = [name for name in SUBJECTS if name in causes]
        for host in facts.hosts:
            host.needed = "" if host.state == "down" else stopping.why_host_is_needed(survey, host)
        classes.apply_default_coding(facts)
        classes.limit_tolerance_to_proven_losses(facts)
        add_tolerance(facts)
        report_growth(self._growth, facts, reports["disks"])
        for cause, names in group_by(facts.unknown, causes.__getitem__).items():
            overall.add(
                "unknown",
                f"the state of these sections is not known: {', '.join(names)} ({cause})",
                is_effect=survey.space is None,
            )
        known = {name: report for name, report in reports.items() if name not in causes}
        self._seen |= {name: report.seen for name, report in known.items()}
        self._is_timing = any(report.is_timing for report in reports.values())
        findings = merge_findings_by_root_cause(survey, [one for report in known.values() for one in report.classified])
        _add_findings_and_derive_state(facts, findings)
        facts.backlogs = [one for report in known.values() for one in report.backlogs]
        overall.add_metrics(_BACKLOGS, facts.backlogs, work="work")
        overall.add_state_metric(
            "trilith_cluster_state",
            "The state of the cluster, as in `trilith status`.",
            ("state",),
            _STATES,
            [(facts.state,)],
        )
        return facts, [
            *_finding_metrics(findings, known),
            *(table for report in known.values() for table in report.tables),
        ]

    async def collect_inputs_for_host_stop(self) -> StatusInputs:
        """Collect the state of all nodes, and read only the status sections needed to decide whether a host can be
        stopped safely."""
        survey = await self.collect_status_inputs()
        reports = {name: SectionReport(name, survey, None) for name in SUBJECTS}
        survey.facts.unknown = [*await _read_sections(survey, reports, stopping.SUBJECTS)]
        return survey

    async def collect_status_inputs(self) -> StatusInputs:
        """Collect the reports of all nodes, without reading any section of the status."""
        config, meta, nodes, memory = self._config, self._meta, self._nodes, self._memory
        pems = await trio.to_thread.run_sync(certificates.load_certificates, config)
        address = await hosts.check_this_host_address(config, memory)
        await hosts.reload_autojoin_hosts(memory)
        nodes.workers.joining = nodes.workers.joining and hosts.host_address_while_joining(config)
        await nodes.polls.poll_skipped_daemons()
        reported, statuses = await read_workers(nodes), await meta.status()
        memory.drives |= {one.slot: one.drive for one in statuses if one.role != "unreachable"}
        leader = max((one for one in statuses if one.role == "leader"), key=lambda one: one.term, default=None)
        space = None
        if leader is not None and leader.level >= LEVEL_MIN:
            with suppress(TrilithError):  # the query can fail because the leader may have lost its majority
                space = await nodes.space.read(since=trio.current_time())
        slots = {member.slot for member in meta.config.member}  # a member may have been removed in the meantime
        statuses = [one for one in statuses if one.slot in slots]
        now_ms = max((one.state_time_ms for one in statuses), default=0)
        daemons = disks.list_daemons(nodes, space)
        chunkds = [disks.build_chunkd_status(node, space, config, now_ms) for node in daemons]
        for chunkd in chunkds:
            chunkd.host = memory.hosts[chunkd.name] = chunkd.host or memory.hosts.get(chunkd.name, "")
        polled = [(chunkd, node.status.pollers) for chunkd, node in zip(chunkds, daemons, strict=True) if node.status]
        memory.folders |= {(one.host, name): path for one, pollers in polled for name, path in pollers.folders.items()}
        memory.folders |= folders.current_member_folders(config)
        memory.commands |= {one.host: pollers.command for one, pollers in polled if pollers.command}
        memory.disk_drives |= {node.name: node.status.volume.drive_name for node in daemons if node.status}
        for one in chunkds:
            one.folder, one.drive = memory.folders.get((one.host, one.name), ""), memory.disk_drives.get(one.name, "")
        await disks.diagnose_down_disks(chunkds, config, memory)
        problems = await trio.to_thread.run_sync(read_folder_problems, config.unresolved_path(config.run))
        facts = StatusFacts(
            cluster_id=config.cluster_id,
            state="",
            ready=self._process.bucket_made.is_set() and all(node.registered or node.unused for node in daemons),
            leader=None if leader is None else leader.name,
            term=max((one.term for one in statuses), default=0),
            state_time_ms=now_ms,
            members=[members.build_member_status(one, leader, meta) for one in statuses],
            chunkds=chunkds,
            api=self._process.facts(),
            level=max((one.level for one in statuses), default=0),
            level_max=0 if leader is None else leader.level_max,
            under_replicated=UnderReplicatedFacts(None, 0, at_least=True),  # unknown until the replicas section is read
            services=services.list_services(config, self._process.name, polled),
            capacity=capacity_of_responding_disks(nodes),
            copies=config.copies,
            role="standby" if nodes.space.is_standby else "primary",
            standbys=[self._process.standby.facts()] if self._process.standby else None,
        )
        for member in facts.members:
            member.folder = memory.folders.get((member.host, member.name), "")
        folders.mark_nodes_on_failed_drives(facts, problems)
        services.infer_host_of_this_process(facts, {node.name for node in nodes.up() if node.on_this_host})
        facts.hosts = hosts.group_nodes_by_host(facts, config.home, partial(capacity_of_responding_disks, nodes))
        for host in facts.hosts:
            host.folder = config.home if len(facts.hosts) == 1 else memory.folders.get((host.name, ""), "")
        calls = MetaCalls(meta, until=trio.current_time() + METADATA_SHARE * config.timings.metadata_deadline_s)
        return StatusInputs(
            config,
            meta,
            nodes,
            self._keys,
            memory,
            statuses,
            daemons,
            space,
            facts,
            reported,
            calls,
            pems,
            address,
            self._account,
            hosts.restarting_hosts(
                facts, reported.started_s, {name for one, last in polled if one.up for name in last.stopped}
            ),
            problems,
            pending_fence=self._process.pending_fence,
        )


async def _read_sections(
    survey: StatusInputs, reports: Mapping[str, SectionReport], of_metadata: Collection[str] = METADATA_SECTIONS
) -> dict[str, str]:
    """Read the status sections into `reports`. Return the sections that could not be read, each with the cause."""
    for name, read_nodes in NODE_SECTIONS.items():
        read_nodes(survey, reports[name])
    if (space := survey.space) is None:
        cause = "the metadata is not upgraded yet" if survey.is_upgrading else "the metadata has no quorum"
        return dict.fromkeys(of_metadata, cause)
    causes = dict.fromkeys(of_metadata, "the metadata did not respond in time")

    async def read(name: str) -> None:
        try:
            await METADATA_SECTIONS[name](survey, space, reports[name])
            del causes[name]
        except TrilithError as error:
            causes[name] = f"{error.code}: {error.message}"

    with trio.move_on_after(survey.config.timings.metadata_deadline_s + survey.meta.deadline_extension_s):
        async with trio.open_nursery() as nursery:
            for name in of_metadata:
                nursery.start_soon(read, name)
    silent: tuple[str, ...] = (
        pause.SECTIONS_SILENT_WHILE_PAUSED if space.paused or survey.nodes.space.why_not_primary else ()
    )
    if survey.facts.role == "standby":
        silent += standbys.SECTIONS_SILENT_ON_STANDBY
        for name in standbys.SECTIONS_SILENT_ON_STANDBY:
            reports[name].tables.clear()
        survey.facts.protection = survey.facts.backups = None
    for name in silent:
        reports[name].classified.clear()
        reports[name].seen.clear()
    if (own := survey.facts.own_host) and not survey.nodes.workers.joining:
        survey.memory.has_caught_up |= not stopping.why_cluster_has_not_recovered(survey, own)
    return causes


def _add_findings_and_derive_state(facts: StatusFacts, findings: list[Finding]) -> None:
    """Add the findings (the entries of the status report) to `facts`, worst first, and derive the cluster's state, the
    reasons and the notes from them."""
    for severity in _SEVERITIES:
        for subject, some in group_by(
            [one for one in findings if one.severity == severity], lambda one: one.subject
        ).items():
            facts.findings += some[:FINDINGS_MAX]
            if more := some[FINDINGS_MAX:]:
                facts.findings.append(Finding(severity, f"{subject}: {plural(len(more), 'more finding')}", subject))
    if facts.protection is not None and any(DRIVE_LOSS_NOT_TOLERATED_YET in one.text for one in findings):
        later = ", once the work in progress has finished"
        facts.protection.summary = [
            line.partition(", once ")[0] + later if line.startswith("survives") else line
            for line in facts.protection.summary
        ]
    problems = [one for one in facts.findings if one.is_problem]
    facts.reasons = [one.text_with_command + f" ({'; '.join(one.details)})" * bool(one.details) for one in problems]
    facts.notes = [one.text_with_command for one in facts.findings if not one.is_problem]
    is_blocked = any(one.severity == "unavailable" for one in findings)
    facts.state = "unavailable" if is_blocked else "degraded" if facts.reasons else "ok"


def _finding_metrics(findings: list[Finding], known: Container[str]) -> Iterator[MetricTable]:
    counts = Counter[tuple[str, str]]((one.subject, one.severity) for one in findings if not one.progress)
    series = [(name, one) for name in SUBJECTS if name in known for one in ("unavailable", "degraded", "advice")]
    yield ("subject", "severity"), [_FINDINGS], [(labels, counts[labels]) for labels in series]
    failures: list[tuple[tuple[str, ...], int]] = [
        ((one.subject, one.cause), 1) for one in findings if one.cause and not one.progress
    ]
    yield ("subject", "cause"), [_FAILED], failures
    yield ("subject",), [_KNOWN], [((name,), name in known) for name in SUBJECTS]
