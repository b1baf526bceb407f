"""Stops and starts single processes of this host, and refuses a stop that would make reads or writes fail."""

from contextlib import suppress
from pathlib import Path

from api.client.endpoint import find_connection_settings
from api.host.background import wait_until
from api.operator.admin.action import SILENT_OBSERVER, ActionObserver
from api.operator.schema import ChunkdFacts, MemberFacts, ServiceFacts, StatusFacts
from cluster.config import CHUNK_DAEMON, MEMBER, Config, parse_address, role_of
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.local.hosts import local_nodes_only
from cluster.local.role_logs import last_logged_error
from cluster.local.supervisor import (
    READY_SUFFIX,
    RUN_NAME,
    STOP_SUFFIX,
    STOPPED_SUFFIX,
    request_node_start,
    request_node_stop,
)
from cluster.ports import routable_host_of
from cluster.process import read_pid
from cluster.text import plural
from metaraft.protocol.model import ErasureCoded, Replicated
from metaraft.protocol.zones import Zones
from trilith._client.http import HttpClient, decode

_START_TIMEOUT_S = 120.0  # the same startup timeout as for `trilith up`
_STATUS_TIMEOUT_S = 5.0  # timeout of the status request
_SETTLE_S = 10.0  # how long to wait for other nodes to come up; the API process polls the chunk daemons every second


def require_node_on_this_host(config: Config, name: str) -> Config:
    """Return the configuration if the node belongs to this host. Otherwise raise Refused (NoSuchNode)."""
    here = [node.name for node in local_nodes_only(config).nodes]
    if name in here:
        return config
    if host := _find_node_host(config, name):
        raise Refused("NoSuchNode", f"{name} is a node of the host {host}; run this command there")
    raise Refused("NoSuchNode", f"{name!r} is not a node of this host; its nodes are: {', '.join(here)}")


def _find_node_host(config: Config, name: str) -> str:
    """Return the host on which a node runs, or "" if that is unknown.

    The status is consulted first, because the local configuration lacks the nodes that other hosts have added.
    """
    with suppress(TrilithError):
        facts = _fetch_status(config)
        nodes: list[MemberFacts | ChunkdFacts | ServiceFacts] = [*facts.members, *facts.chunkds, *facts.services]
        if host := next((node.host for node in nodes if node.name == name), ""):
            return host
    addresses = {node.name: node.dial or node.listen for node in config.member}
    addresses |= {node.name: node.dial or node.listen for node in config.chunkd}
    return routable_host_of(parse_address(addresses[name], config.base)) if name in addresses else ""


def stop_process(config: Config, name: str, *, force: bool) -> None:
    """Stop a process, and wait until it has exited.

    Raises Refused (WouldStopWrites) if the cluster needs the process and `force` is not set. Raises Unavailable:
    NotRunning if no supervisor is running, and StillRunning if the process does not exit.
    """
    was_running = read_pid(_run_file_path(config, name, ".pid")) is not None
    if was_running and not force:
        _require_no_outage_without_node(config, name)
    if not request_node_stop(Path(config.base, RUN_NAME), name):
        raise _no_supervisor_error(config)
    request = Path(config.base, RUN_NAME, name + STOP_SUFFIX)
    timeout_s = 2 * config.timings.shutdown_s + 5

    def is_down() -> bool:
        return not request.exists() and (not was_running or _run_file_path(config, name, STOPPED_SUFFIX).exists())

    if not wait_until(is_down, timeout_s):
        request.unlink(missing_ok=True)
        raise Unavailable("StillRunning", f"{name} has not exited after {timeout_s:.0f} s")


def start_process(config: Config, name: str, observer: ActionObserver = SILENT_OBSERVER) -> None:
    """Start a process, and wait until it is ready.

    Raises Unavailable: NotRunning if no supervisor is running, NotReady if the start fails, and DiskFailed if the drive
    of the process is not writable.
    """
    if read_pid(_run_file_path(config, name, ".pid")) is not None:
        observer.notice(f"{name} is already running")
    elif not request_node_start(Path(config.base, RUN_NAME), name):
        raise _no_supervisor_error(config)
    elif not wait_until(_run_file_path(config, name, READY_SUFFIX).exists, _START_TIMEOUT_S):
        log = config.log_file(name)
        raise Unavailable(
            "NotReady", f"{name} is not ready after {_START_TIMEOUT_S:.0f} s: {last_logged_error(log) or f'see {log}'}"
        )
    _require_writable_drive(config, name)


def _require_writable_drive(config: Config, name: str) -> None:
    """Check in the cluster status that the node's drive is writable. Raises Unavailable (DiskFailed) if it is not."""

    def has_reported() -> bool:
        try:
            facts = _fetch_status(config)
        except TrilithError:
            return True
        nodes: list[MemberFacts | ChunkdFacts] = [*facts.members, *facts.chunkds]
        if fault := next((one.drive_fault for one in nodes if one.name == name), ""):
            raise Unavailable("DiskFailed", f"{name} is running, but its drive is still faulty: {fault}")
        is_starting = any((one.name, one.state) == (name, "starting") for one in facts.chunkds)
        return all(one.up for one in nodes if one.name == name) and not is_starting

    if role_of(config.node_named(name)) in (CHUNK_DAEMON, MEMBER):
        wait_until(has_reported, _SETTLE_S, pause_s=0.25)


def _no_supervisor_error(config: Config) -> Unavailable:
    return Unavailable(
        "NotRunning", f"no supervisor runs in {config.base}; `trilith up {config.base}` starts all nodes"
    )


def _run_file_path(config: Config, name: str, suffix: str) -> Path:
    return config.path(config.run) / f"{name}{suffix}"


def _require_no_outage_without_node(config: Config, name: str) -> None:
    """Check that the cluster can still serve reads and writes without the node `name`.

    Raises Refused (WouldStopWrites) if too few members or chunk daemons would remain, or if no API process reports
    their state. The other nodes get `_SETTLE_S` to come up, because the API notices a restarted node only after a
    moment.
    """
    why: str | None = None

    def is_harmless() -> bool:
        nonlocal why
        try:
            why = _outage_reason(config, name, _fetch_status(config))
        except TrilithError as error:
            why = f"the state of the other nodes is not known: {error.message}"
        return why is None

    if not wait_until(is_harmless, _SETTLE_S):
        is_alone = any([node.name for node in nodes] == [name] for nodes in (config.member, config.chunkd))
        advice = "add --force to stop it anyway" if is_alone else "start the others first, or add --force"
        raise Refused("WouldStopWrites", f"{why}; {advice}")


def _fetch_status(config: Config) -> StatusFacts:
    with HttpClient(
        find_connection_settings(config.base, None, operator=True), timeout_s=_STATUS_TIMEOUT_S, attempts=1
    ) as client:
        return decode(client.call("GET", "/status"), StatusFacts)


def _outage_reason(config: Config, name: str, facts: StatusFacts) -> str | None:
    """Return the reason why reads or writes would fail without the node `name`, or None."""

    def stays_up(node: MemberFacts | ChunkdFacts) -> bool:
        return node.up and node.name != name and not _run_file_path(config, node.name, STOPPED_SUFFIX).exists()

    if any(member.name == name for member in facts.members):
        counted = [member for member in facts.members if not member.joining]
        left, needed = sum(map(stays_up, counted)), len(counted) // 2 + 1
        text = f"without {name}, {left} of {plural(len(counted), 'member')} would be up, and writes need {needed}"
        return text if left < needed else None
    own = next((chunkd for chunkd in facts.chunkds if chunkd.name == name), None)
    if own is None:
        return None
    zones = Zones({chunkd.name.encode(): chunkd.zone for chunkd in facts.chunkds})
    down_daemons = [one.name for one in facts.chunkds if not stays_up(one) or not _serves_reads(one)]
    unwritable = _write_outage_reason(config, facts, zones, own, list(filter(stays_up, facts.chunkds)))
    if not _serves_reads(own):
        return unwritable
    return (
        _erasure_coded_read_outage_reason(facts, zones, down_daemons)
        or unwritable
        or _replicated_read_outage_reason(facts, name, down_daemons)
    )


def _write_outage_reason(
    config: Config, facts: StatusFacts, zones: Zones, own: ChunkdFacts, others: list[ChunkdFacts]
) -> str | None:
    """Return the reason why writes to some bucket or storage class would fail with only the daemons `others`, or
    None."""
    name, verb = own.name, "be up"
    # When stopping the daemon of a full disk, do not require that enough other disks accept new chunks. Otherwise it
    # could not be restarted when all disks are full.
    if _accepts_new_chunks(own):
        others, verb = list(filter(_accepts_new_chunks, others)), "take new chunks"
    for one in facts.classes[1:]:
        staying = {chunkd.name.encode() for chunkd in others if chunkd.name in one.disks}
        if name in one.disks and not zones.is_durable(Replicated(one.copies), staying):
            return f"without {name}, too few disks of the class {one.name} would {verb} for a write"
    if facts.classes and name not in facts.classes[0].disks:
        return None
    others = [chunkd for chunkd in others if not facts.classes or chunkd.name in facts.classes[0].disks]
    real = facts.bucket_copies if _serves_reads(own) else ()
    scheme = Replicated(max(real, default=config.copies))
    if zones.is_durable(scheme, [chunkd.name.encode() for chunkd in others]):
        return None
    if len(others) >= scheme.write_quorum:
        return f"without {name}, only disks of the zone {others[0].zone} would {verb}, and writes need two zones"
    count = f"{len(others)} of {plural(len(facts.chunkds), 'chunkd')}"
    return f"without {name}, {count} would {verb}, and writes need {scheme.write_quorum}"


def _erasure_coded_read_outage_reason(facts: StatusFacts, zones: Zones, down_daemons: list[str]) -> str | None:
    """Return the reason why erasure-coded objects might be unreadable without the daemons `down_daemons`, or None."""
    standard = facts.classes[0].disks if facts.classes else down_daemons
    codings = [(ErasureCoded(one.k, one.m), standard) for one in facts.codings]
    codings += [(ErasureCoded(*one.coded), one.disks) for one in facts.classes if one.coded]
    # During a repair, fragments may be on another storage class's disks.
    is_moving = facts.repair is not None and facts.repair.step != "done"
    for coding, disks in codings:
        if (
            zones.storable_fragments_max(coding, [name.encode() for name in down_daemons if is_moving or name in disks])
            > coding.m
        ):
            return (
                f"without {', '.join(down_daemons)}, some objects with erasure coding {coding.k}+{coding.m} could not "
                "be read"
            )
    if facts.repair is not None and facts.repair.fragile:
        return f"{plural(facts.repair.fragile, 'chunk')} may need this disk until the steward has finished its repair"
    return None


def _replicated_read_outage_reason(facts: StatusFacts, name: str, down_daemons: list[str]) -> str | None:
    """Return a warning if the daemons `down_daemons` may store all replicas of some chunk of the daemon `name`, or else
    None."""
    zone_of = {one.name: one.zone for one in facts.chunkds}
    standard = facts.classes[0].disks if facts.classes else [*zone_of]
    schemes = [(copies, standard) for copies in facts.bucket_copies]
    for copies, disks in schemes + [(one.copies, one.disks) for one in facts.classes[1:] if one.objects]:
        gone = [one for one in down_daemons if one in disks]
        spread = min(copies, len({*map(zone_of.get, disks)}))
        if name in gone and len(gone) >= copies and len({*map(zone_of.get, gone)}) >= spread:
            return f"without {', '.join(gone)}, some objects with {plural(copies, 'copy', 'copies')} could not be read"
    return None


def _serves_reads(chunkd: ChunkdFacts) -> bool:
    return chunkd.up and chunkd.state not in ("failed", "new_disk")


def _accepts_new_chunks(chunkd: ChunkdFacts) -> bool:
    return chunkd.state == "ok" and chunkd.weight > 0 and not chunkd.is_draining
