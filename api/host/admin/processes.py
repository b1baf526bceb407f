"""Stops and starts single processes of this host, and refuses a stop that would make reads or writes fail."""

from contextlib import suppress
from pathlib import Path

from api.client.endpoint import find
from api.client.http import Client, decode
from api.host.background import wait_until
from api.operator.admin.action import UNOBSERVED, Observer
from api.operator.schema import ChunkdFacts, MemberFacts, ServiceFacts, StatusFacts
from cluster.config import CHUNK_DAEMON, MEMBER, Config, address, role_of
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.local.hosts import local_nodes_only
from cluster.local.role_logs import last_error
from cluster.local.supervisor import READY_SUFFIX, RUN_NAME, STOP_SUFFIX, STOPPED_SUFFIX, ask_to_start, ask_to_stop
from cluster.ports import host_of
from cluster.process import read_pid
from cluster.text import plural
from metaraft.protocol.model import Coded, Replicated
from metaraft.protocol.zones import Zones

_START_S = 120.0  # the same startup timeout as `trilith up`
_STATUS_S = 5.0  # timeout of the status request
_SETTLE_S = 10.0  # how long to wait for other nodes; the API polls the chunk daemons every second


def require_own_node(config: Config, name: str) -> Config:
    """Return the configuration if the node belongs to this host. Otherwise raise Refused (NoSuchNode)."""
    here = [node.name for node in local_nodes_only(config).nodes]
    if name in here:
        return config
    if host := _host_of(config, name):
        raise Refused("NoSuchNode", f"{name} is a node of the host {host}; run this command there")
    raise Refused("NoSuchNode", f"{name!r} is not a node of this host; its nodes are: {', '.join(here)}")


def _host_of(config: Config, name: str) -> str:
    """Return the host on which a node runs, or "" if that is unknown.

    The status is consulted first, because the local configuration lacks the nodes that other hosts have added.
    """
    with suppress(TrilithError):
        facts = _status(config)
        nodes: list[MemberFacts | ChunkdFacts | ServiceFacts] = [*facts.members, *facts.chunkds, *facts.services]
        if host := next((node.host for node in nodes if node.name == name), ""):
            return host
    places = {node.name: node.dial or node.listen for node in config.member}
    places |= {node.name: node.dial or node.listen for node in config.chunkd}
    return host_of(address(places[name], config.base)) if name in places else ""


def stop_process(config: Config, name: str, *, force: bool) -> None:
    """Stop a process, and wait until it has exited.

    Raises Refused (WouldStopWrites) if the cluster needs the process and `force` is not set. Raises Unavailable:
    NotRunning if no supervisor is running, and StillRunning if the process does not exit.
    """
    was_running = read_pid(_file(config, name, ".pid")) is not None
    if was_running and not force:
        _refuse_outage(config, name)
    if not ask_to_stop(Path(config.base, RUN_NAME), name):
        raise _not_supervised(config)
    request = Path(config.base, RUN_NAME, name + STOP_SUFFIX)
    patience_s = 2 * config.timings.shutdown_s + 5

    def is_down() -> bool:
        return not request.exists() and (not was_running or _file(config, name, STOPPED_SUFFIX).exists())

    if not wait_until(is_down, patience_s):
        why = (
            "; its supervisor runs an older release, so stop the entire host with `trilith down` and start it again"
            if request.exists()
            else ""
        )
        request.unlink(missing_ok=True)
        raise Unavailable("StillRunning", f"{name} has not exited after {patience_s:.0f} s{why}")


def start_process(config: Config, name: str, observer: Observer = UNOBSERVED) -> None:
    """Start a process, and wait until it is ready.

    Raises Unavailable: NotRunning if no supervisor is running, NotReady if the start fails, and DiskFailed if the drive
    of the process is not writable.
    """
    if read_pid(_file(config, name, ".pid")) is not None:
        observer.note(f"{name} is already running")
    elif not ask_to_start(Path(config.base, RUN_NAME), name):
        raise _not_supervised(config)
    elif not wait_until(_file(config, name, READY_SUFFIX).exists, _START_S):
        log = config.log_file(name)
        raise Unavailable("NotReady", f"{name} is not ready after {_START_S:.0f} s: {last_error(log) or f'see {log}'}")
    _check_drive(config, name)


def _check_drive(config: Config, name: str) -> None:
    """Check in the cluster status that the node's drive is writable. Raises Unavailable (DiskFailed) if it is not."""

    def has_reported() -> bool:
        try:
            facts = _status(config)
        except TrilithError:
            return True
        nodes: list[MemberFacts | ChunkdFacts] = [*facts.members, *facts.chunkds]
        if fault := next((one.drive_fault for one in nodes if one.name == name), ""):
            raise Unavailable("DiskFailed", f"{name} is running, but its drive is still faulty: {fault}")
        is_starting = any((one.name, one.state) == (name, "starting") for one in facts.chunkds)
        return all(one.up for one in nodes if one.name == name) and not is_starting

    if role_of(config.role(name)) in (CHUNK_DAEMON, MEMBER):
        wait_until(has_reported, _SETTLE_S, pause_s=0.25)


def _not_supervised(config: Config) -> Unavailable:
    return Unavailable(
        "NotRunning", f"no supervisor runs in {config.base}; `trilith up {config.base}` starts all nodes"
    )


def _file(config: Config, name: str, suffix: str) -> Path:
    return config.path(config.run) / f"{name}{suffix}"


def _refuse_outage(config: Config, name: str) -> None:
    """Check that the cluster can still serve reads and writes without the node `name`.

    Raises Refused (WouldStopWrites) if too few members or chunk daemons would remain, or if no API process reports
    their state. The other nodes get `_SETTLE_S` to come up, because the API notices a restarted node only after a
    moment.
    """
    why: str | None = None

    def is_harmless() -> bool:
        nonlocal why
        try:
            why = _outage(config, name, _status(config))
        except TrilithError as error:
            why = f"the state of the other nodes is not known: {error.message}"
        return why is None

    if not wait_until(is_harmless, _SETTLE_S):
        is_alone = any([node.name for node in nodes] == [name] for nodes in (config.member, config.chunkd))
        advice = "add --force to stop it anyway" if is_alone else "start the others first, or add --force"
        raise Refused("WouldStopWrites", f"{why}; {advice}")


def _status(config: Config) -> StatusFacts:
    with Client(find(config.base, None, operator=True), timeout_s=_STATUS_S, attempts=1) as client:
        return decode(client.call("GET", "/status"), StatusFacts)


def _outage(config: Config, name: str, facts: StatusFacts) -> str | None:
    """Return the reason why reads or writes would fail without the node `name`, or None."""

    def stays(node: MemberFacts | ChunkdFacts) -> bool:
        return node.up and node.name != name and not _file(config, node.name, STOPPED_SUFFIX).exists()

    if any(member.name == name for member in facts.members):
        counted = [member for member in facts.members if not member.joining]
        left, needed = sum(map(stays, counted)), len(counted) // 2 + 1
        text = f"without {name}, {left} of {plural(len(counted), 'member')} would be up, and writes need {needed}"
        return text if left < needed else None
    own = next((chunkd for chunkd in facts.chunkds if chunkd.name == name), None)
    if own is None:
        return None
    zones = Zones({chunkd.name.encode(): chunkd.zone for chunkd in facts.chunkds})
    away = [one.name for one in facts.chunkds if not stays(one) or not _serves(one)]
    unwritable = _unwritable(config, facts, zones, own, list(filter(stays, facts.chunkds)))
    if not _serves(own):
        return unwritable
    return _unreadable(facts, zones, away) or unwritable or _without_replica(facts, name, away)


def _unwritable(
    config: Config, facts: StatusFacts, zones: Zones, own: ChunkdFacts, others: list[ChunkdFacts]
) -> str | None:
    """Return the reason why writes to some bucket or storage class would fail with only the daemons `others`, or
    None."""
    name, verb = own.name, "be up"
    if _takes_chunks(own):  # skipped for a full disk, so it can be restarted when all disks are full
        others, verb = list(filter(_takes_chunks, others)), "take new chunks"
    for one in facts.classes[1:]:
        staying = {chunkd.name.encode() for chunkd in others if chunkd.name in one.disks}
        if name in one.disks and not zones.is_durable(Replicated(one.copies), staying):
            return f"without {name}, too few disks of the class {one.name} would {verb} for a write"
    if facts.classes and name not in facts.classes[0].disks:
        return None
    others = [chunkd for chunkd in others if not facts.classes or chunkd.name in facts.classes[0].disks]
    real = facts.bucket_copies if _serves(own) else ()
    scheme = Replicated(max(real, default=config.copies))
    if zones.is_durable(scheme, [chunkd.name.encode() for chunkd in others]):
        return None
    if len(others) >= scheme.write_quorum:
        return f"without {name}, only disks of the zone {others[0].zone} would {verb}, and writes need two zones"
    count = f"{len(others)} of {plural(len(facts.chunkds), 'chunkd')}"
    return f"without {name}, {count} would {verb}, and writes need {scheme.write_quorum}"


def _unreadable(facts: StatusFacts, zones: Zones, away: list[str]) -> str | None:
    """Return the reason why erasure-coded objects might be unreadable without the daemons `away`, or None."""
    standard = facts.classes[0].disks if facts.classes else away
    codings = [(Coded(one.k, one.m), standard) for one in facts.codings]
    codings += [(Coded(*one.coded), one.disks) for one in facts.classes if one.coded]
    # During a repair, fragments may be on another storage class's disks.
    is_moving = facts.repair is not None and facts.repair.step != "done"
    for coding, disks in codings:
        if zones.fragments_max(coding, [name.encode() for name in away if is_moving or name in disks]) > coding.m:
            return (
                f"without {', '.join(away)}, some objects with erasure coding {coding.k}+{coding.m} could not be read"
            )
    if facts.repair is not None and facts.repair.fragile:
        return (
            f"{plural(facts.repair.fragile, 'erasure-coded chunk')} may need this disk until the steward has finished "
            "its repair"
        )
    return None


def _without_replica(facts: StatusFacts, name: str, away: list[str]) -> str | None:
    """Return a warning if the daemons `away` may store all replicas of some chunk of the daemon `name`, or else
    None."""
    zone_of = {one.name: one.zone for one in facts.chunkds}
    standard = facts.classes[0].disks if facts.classes else [*zone_of]
    schemes = [(copies, standard) for copies in facts.bucket_copies]
    for copies, disks in schemes + [(one.copies, one.disks) for one in facts.classes[1:] if one.objects]:
        gone = [one for one in away if one in disks]
        spread = min(copies, len({*map(zone_of.get, disks)}))
        if name in gone and len(gone) >= copies and len({*map(zone_of.get, gone)}) >= spread:
            return f"without {', '.join(gone)}, some objects with {plural(copies, 'copy', 'copies')} could not be read"
    return None


def _serves(chunkd: ChunkdFacts) -> bool:
    return chunkd.up and chunkd.state not in ("failed", "new_disk")


def _takes_chunks(chunkd: ChunkdFacts) -> bool:
    return chunkd.state == "ok" and chunkd.weight > 0 and not chunkd.is_draining
