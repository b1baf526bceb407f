"""`trilith status`: the health of the cluster, its processes, disks, and the progress of repairs."""

import contextlib
import sys
import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

import click
import msgspec

from api.cli.class_table import format_class_table
from api.cli.options import endpoint_option, json_option
from api.cli.output import describe_space, print_json
from api.client.endpoint import existing_cluster_directory, find_connection_settings
from api.client.ports import find_remote_operator_settings
from api.client.progress import escape_for_terminal
from api.operator.schema import (
    BacklogFacts,
    ChunkdFacts,
    Finding,
    GrowthFacts,
    MemberFacts,
    RepairFacts,
    StatusFacts,
    WorkerFacts,
)
from cluster.config import FILE_NAME, Address, ChunkdConfig, Config, MemberConfig, load, parse_address
from cluster.errors import Unavailable
from cluster.exit_codes import CommandExit
from cluster.local.address import address_change_advice
from cluster.local.hosts import local_nodes_only
from cluster.local.role_logs import last_logged_error
from cluster.local.supervisor import PID_FILE, RUN_NAME, STOPPED_SUFFIX
from cluster.ports import is_address_in_use
from cluster.process import read_pid
from cluster.text import human_bytes, human_seconds, plural
from metaraft.protocol.slices import SLICES
from trilith._client.http import HttpClient, decode

WATCH_INTERVAL_S = 2.0

_ROUTINE = ("repair", "scrub")
"""The backlogs that only --all shows. Repair has its own section, and a scrub is always running."""


@click.command()
@click.argument("directory", required=False)
@click.option("--dir", "dir_option", help="The same as DIRECTORY (or TRILITH_DIR; default ./data).")
@endpoint_option()
@json_option
@click.option(
    "--all", "in_full", is_flag=True, help="Also show healthy components, and information that needs no action."
)
@click.option("--watch", is_flag=True, help="Refresh the status every two seconds, until Ctrl-C.")
@click.option("--strict", is_flag=True, help="Exit with 8 unless the state is ok.")
def status(
    directory: str | None, dir_option: str | None, endpoint: str | None, watch: bool, strict: bool, **form: bool
) -> None:
    """Show the state of the cluster, its problems, and the commands that repair them.

    \b
    Exit codes: 0 all chunks have their replicas; 5 no response;
    8 chunks have too few reachable replicas, or the cluster accepts no writes.

    The line `layout` says which failures the cluster survives while it is ok. It counts partitions, logical volumes and
    a RAID array as one drive, and assumes that a ZFS pool or a network share may be on any other drive of the machine.

    A process that hangs or is unreachable appears after 10 seconds. In a large cluster, a count of chunks says
    `at least` or `may` until all chunks were scanned. The line `growth` appears after six hours, and includes what
    other programs store on the drives.
    """
    if directory is not None and dir_option not in (None, directory):
        raise click.UsageError("DIRECTORY and --dir specify two clusters; give only one of them")
    folder = directory or dir_option
    while watch:
        if sys.stdout.isatty():
            click.clear()
        with contextlib.suppress(Unavailable):
            _fetch_and_print_status(folder, endpoint, **form)
        time.sleep(WATCH_INTERVAL_S)
    facts = _fetch_and_print_status(folder, endpoint, **form)
    # Scripts use the exit code to check that the data is intact, so only under-replication and unavailability set it.
    # Other problems set it only with --strict.
    if facts.get("under_replicated") or facts["state"] == "unavailable" or (strict and facts["state"] != "ok"):
        sys.exit(CommandExit.INCOMPLETE)


def _fetch_and_print_status(
    folder: str | None, endpoint: str | None, *, as_json: bool, in_full: bool
) -> dict[str, Any]:
    """Fetch the cluster status, print it once and return it. Raises Unavailable if the operator API does not
    respond."""
    remote = find_remote_operator_settings(folder, endpoint)
    try:
        with HttpClient(remote or find_connection_settings(folder, endpoint, operator=True)) as client:
            facts = decode(client.call("GET", "/status"), dict[str, Any])
    except Unavailable:
        if remote is None and not as_json and (existing_cluster_directory(folder) / FILE_NAME).exists():
            # This host's pid files are readable even when the operator API is down, so the process states can still be
            # shown.
            _print_processes(list(local_process_states(existing_cluster_directory(folder))))
            if advice := address_change_advice(load(existing_cluster_directory(folder) / FILE_NAME)):
                click.echo(advice)
        raise
    if remote is None:
        facts["processes"] = list(local_process_states(existing_cluster_directory(folder)))
    if as_json:
        # The operator API sends 0 for replica counts that are unknown, because its schema has integers there.
        if "replicas" in facts.get("unknown", ()):
            facts["under_replicated"] |= {"lost": None, "unreachable": None}
        print_json(facts)  # the raw JSON, so that fields added by newer servers are printed too
    else:
        _print_status(msgspec.convert(facts, StatusFacts), facts.get("processes", []), in_full=in_full)
    return facts


def local_process_states(folder: Path) -> Iterator[dict[str, Any]]:
    """Yield the state of each process of this host, according to its pid file. A process that is not running is listed
    with its last error."""
    config = local_nodes_only(load(folder / FILE_NAME))
    run = config.path(config.run)
    yield _process_state("supervisor", folder / RUN_NAME / PID_FILE, config, None)
    for node in config.nodes:
        own_address = parse_address(node.listen, config.base) if isinstance(node, MemberConfig | ChunkdConfig) else None
        yield _process_state(node.name, run / f"{node.name}.pid", config, own_address)


def _process_state(name: str, pid_file: Path, config: Config, own_address: Address | None) -> dict[str, Any]:
    """Return the name, pid, state and reason of one process. `own_address` is the address on which only this node
    listens, if it has one."""
    pid = read_pid(pid_file)
    if pid is not None:
        state, why = "running", ""
    elif pid_file.with_suffix(STOPPED_SUFFIX).exists():
        state, why = "stopped", f"on request; `trilith process start {name}` starts it"
    elif own_address is not None and is_address_in_use(own_address):
        state, why = "running", "not started by `trilith up`"
    else:
        state, why = "not running", last_logged_error(config.log_file(name))
    return {"name": name, "pid": pid, "state": state, "reason": why}


def _print_status(facts: StatusFacts, local: list[dict[str, Any]], *, in_full: bool) -> None:
    """Print the state of the cluster, and of the `local` processes."""
    click.echo(f"cluster {facts.cluster_id}  {facts.state}  leader {facts.leader or 'none'}  term {facts.term}")
    findings = _collect_status_findings(facts)
    stopped = {process["name"] for process in local if process["state"] == "stopped"}
    sections = {
        "problems:": [
            line for one in findings if one.is_problem and not one.progress for line in _format_status_finding(one)
        ],
        "in progress:": [line for one in findings if one.progress for line in _format_status_finding(one)],
        "advice:": [line for one in findings if one.severity == "advice" for line in _format_status_finding(one)],
        "repair:": [*_repair_progress_lines(facts.repair)] if facts.repair else [],
        "backlogs:": [
            _format_work_backlog(one) for one in facts.backlogs if in_full or (one.left and one.work not in _ROUTINE)
        ],
        "facts:": [one.text for one in findings if one.severity == "fact" and in_full],
        "workers:": [_format_worker_status(one) for one in facts.workers if in_full],
    }
    for title, lines in sections.items():
        if lines:
            click.echo("\n  ".join((title, *map(escape_for_terminal, lines))))
    nodes = _node_status_lines(facts, stopped, in_full=in_full)
    for line in (
        *nodes,
        *_backup_status_lines(facts),
        *_standby_status_lines(facts),
        *_space_lines(facts, in_full=in_full),
        *_fault_tolerance_lines(facts),
        *critical_host_warning_lines(facts),
        *(_detail_lines(facts) if in_full else ()),
    ):
        click.echo(line)
    if local := [process for process in local if in_full or process["state"] != "running"]:
        click.echo("processes of this host:")
        _print_processes(local)


def _collect_status_findings(facts: StatusFacts) -> list[Finding]:
    """Return the findings (problems, advice and informational messages) that the server reports, plus those that the
    command derives itself."""
    found = [*facts.findings]
    if facts.repair is not None and facts.repair.garbage_bytes:
        found.append(Finding("fact", f"{human_bytes(facts.repair.garbage_bytes)} of deleted objects will be freed"))
    return found


def _format_status_finding(finding: Finding) -> Iterator[str]:
    yield finding.text
    yield from (f"  - {detail}" for detail in finding.details)
    yield from (f"  waits  for {wait}" for wait in finding.waits_for)
    if finding.is_problem and (start := finding.since or finding.seen):
        local_time = f"{datetime.fromisoformat(start).astimezone():%Y-%m-%d %H:%M:%S %Z}"
        yield f"  since  {local_time}{'' if finding.since else ' or earlier'}"
    if location := ":".join(filter(None, (finding.host, finding.folder))):
        yield f"  where  {location}"
    if finding.command:
        yield f"  run    {finding.command}"
    if finding.cancel_command:
        yield f"  cancel {finding.cancel_command}"


def _node_status_lines(facts: StatusFacts, stopped: set[str], *, in_full: bool) -> Iterator[str]:
    """Yield a line with the number of members and disks that are up on a working drive. Then yield a line for each node
    that needs attention, or for every node if `in_full` is set."""
    ups = {
        "member": [one.up and not one.drive_fault for one in facts.members],
        "disk": [one.up and not one.drive_fault and one.state != "new_disk" for one in facts.chunkds],
    }
    # Without a leader, the metadata that lists the other hosts' disks is unavailable.
    is_partial = facts.leader is None and len(facts.hosts) > 1
    counts = ", ".join(f"{sum(up)} of {plural(len(up), kind)}" for kind, up in ups.items())
    yield f"up: {counts}{'; other hosts may have additional disks' * is_partial}"
    nodes: list[MemberFacts | ChunkdFacts] = [*facts.members, *facts.chunkds]
    is_spread = len({node.host for node in nodes} - {""}) > 1
    notable = {one.name for one in facts.chunkds if one.state != "ok" or one.is_draining or one.errors or one.bad}
    for node in nodes:
        state = "stopped" if node.name in stopped else "down"
        if node.up:
            state = _format_member_status(node) if isinstance(node, MemberFacts) else _format_chunk_daemon_status(node)
        if in_full or not node.up or node.name in notable:
            yield f"  {node.name:<10} {state}{f'  on {node.host}' if is_spread and node.host else ''}"
    for service in facts.services:
        if in_full or service.state != "up":
            host = f" on {service.host}" if service.host else ""
            share = f" {service.slices} of {SLICES} slices " if 0 < (service.slices or 0) < SLICES else ""
            yield f"  {service.name:<10} {service.state:<10}{share}{host}".rstrip()


def _detail_lines(facts: StatusFacts) -> Iterator[str]:
    """Yield the growth, the storage classes, and the oldest verification of the metadata among the running members."""
    if facts.growth is not None:
        yield from _storage_growth_lines(facts.growth)
    if len(facts.classes) > 1:
        yield from format_class_table(facts.classes)
    if times_ms := [one.walked_ms for one in facts.members if one.up]:
        local_time = f"{datetime.fromtimestamp(min(times_ms) / 1000).astimezone():%Y-%m-%d %H:%M:%S %Z}"
        yield (
            f"metadata: last verified {local_time}"
            if min(times_ms)
            else "metadata: the first verification is in progress"
        )


def _standby_status_lines(facts: StatusFacts) -> Iterator[str]:
    for one in facts.standbys or ():
        lag = "" if one.lag_s is None else f", lag {human_seconds(one.lag_s)} and {human_bytes(one.lag_bytes or 0)}"
        lag = lag or ", lag unknown" * bool(one.complete_until)
        yield escape_for_terminal(
            f"standby {one.name}{one.primary and ' (this server) of '}{one.primary}: {one.state}{lag}"
        )


def _backup_status_lines(facts: StatusFacts) -> Iterator[str]:
    """Yield a line for each backup destination, and a hint if there is no full backup."""
    if facts.backups is None:
        return
    for one in facts.backups:
        kind = "incomplete" if one.lost_chunks else "full" if one.full else "only metadata"
        none = (
            f"{kind}, of unknown age" if one.dated_ahead else "none since the restore" if facts.paused else "none yet"
        )
        last = none if one.age_s is None else f"{kind}, {human_seconds(one.age_s)} old"
        every = f"; every {human_seconds(one.every_s).removeprefix('1 ')}" if one.every_s else ""
        # The backup's progress fraction covers only the object data, not the metadata.
        done = f", {min(99, int(100 * one.progress))} % done" if one.progress else ""
        running = "" if one.progress is None else f"; running{done}"
        if one.age_s is not None or one.dated_ahead or every or running:
            yield f"backup: {last}, in {escape_for_terminal(one.destination)}{every}{running}"
    if not any(one.full or one.every_s or one.progress is not None for one in facts.backups):
        yield "backup: no full backup; `trilith backup add FOLDER --every 1d` makes one each day"


def _space_lines(facts: StatusFacts, *, in_full: bool) -> Iterator[str]:
    """Yield the size of the objects that still fit. The disks' free space is shown if that is unknown, or in full."""
    usable = []
    for one in facts.codings:
        if one.usable_bytes is not None:
            is_limited = one.usable_bytes < (facts.usable_bytes or 0) and one.k + one.m > facts.copies
            reason = f", which needs free space on {one.k + one.m} disks at the same time" * is_limited
            usable.append(f"{human_bytes(one.usable_bytes)} with erasure coding {one.k}+{one.m}{reason}")
    if facts.usable_bytes is not None:
        usable.append(f"{human_bytes(facts.usable_bytes)} with {plural(facts.copies, 'copy', 'copies')}")
    if facts.capacity is not None and facts.capacity.file_systems and (in_full or not usable):
        yield describe_space(facts.capacity)
    if usable:
        yield f"usable: about {'; '.join(usable)}"


def _fault_tolerance_lines(facts: StatusFacts) -> Iterator[str]:
    """Yield lines about the failures that the cluster's layout can survive."""
    if facts.protection is not None:
        is_intact = facts.hosts and all(host.state == "up" for host in facts.hosts) and not facts.under_replicated
        holds = facts.state == "ok" or (is_intact and not facts.crowded)
        title = "layout:" if holds else "layout, once all nodes are up and all chunks have their replicas:"
        yield title + (" " if holds else "\n  ") + "\n  ".join(facts.protection.summary)


def _storage_growth_lines(growth: GrowthFacts) -> Iterator[str]:
    rate = f"{human_bytes(growth.bytes_per_day)} a day" if growth.bytes_per_day > 0 else "none on the disks"
    full = f"; full in about {human_seconds(growth.full_in_s)}" if growth.full_in_s else ""
    yield f"growth: {rate} in the last {human_seconds(growth.measured_s).removeprefix('1 ')}{full}"
    yield from (
        f"  {escape_for_terminal(name)}: {human_bytes(size)} of objects a day" for name, size in growth.buckets.items()
    )


def critical_host_warning_lines(facts: StatusFacts) -> Iterator[str]:
    """Yield a "do not stop" line for the hosts that a multi-host cluster currently depends on, with the reason."""
    for reason in dict.fromkeys(host.needed for host in facts.hosts if host.needed and len(facts.hosts) > 1):
        yield escape_for_terminal(
            f"do not stop {', '.join(host.name for host in facts.hosts if host.needed == reason)}: {reason}"
        )


def _format_worker_status(worker: WorkerFacts) -> str:
    times = {"success": worker.succeeded_s, "error": worker.error_s}
    last = ", ".join(
        f"last {name} {human_seconds(max(0, int(time.time() - at)))} ago" for name, at in times.items() if at
    )
    return f"{worker.process:<10} {worker.name:<19} {worker.state:<9} {last}{_reason_suffix(worker.error)}".rstrip()


def _format_member_status(member: MemberFacts) -> str:
    """Format the role, Raft term and log position of a running member."""
    return (
        f"{member.role:<10} term {member.term}  commit {member.commit}"
        f"  applied {member.applied}  log {human_bytes(member.log_bytes)}{_format_scrub_progress(member)}"
    )


def _format_chunk_daemon_status(chunkd: ChunkdFacts) -> str:
    """Format the state, chunk count and free space of a running chunk daemon."""
    return (
        f"{chunkd.state:<10} {plural(chunkd.chunks, 'chunk')}"
        f"  {human_bytes(chunkd.bytes_free)} free of {human_bytes(chunkd.bytes_total)}"
        f"{''.join(f'  {fact}' for fact in _disk_health_details(chunkd))}{_format_drain_progress(chunkd)}"
    )


def _repair_progress_lines(repair: RepairFacts) -> Iterator[str]:
    """Yield lines about the progress of the steward's replica scan or repair."""
    if repair.is_scanning:
        yield f"scanning replicas: {repair.made} created, {plural(repair.checked, 'chunk')} checked so far"
    # While any chunk is lost, the steward's repair step stays at "counting" (its scan of all replicas). So if no
    # repairs are left, do not print that step as if it were in progress.
    elif repair.step != "done" and (repair.left or repair.step != "counting"):
        left = (
            f"{repair.left} ({human_bytes(repair.left_bytes)}) left"
            if repair.is_left_known
            else "remaining amount unknown"
        )
        rate = f", {human_bytes(repair.bytes_per_s)}/s" if repair.bytes_per_s else ""
        time_left = f", about {human_seconds(repair.seconds_left)}" if repair.seconds_left else ""
        yield (
            f"{'scanning' if repair.step == 'counting' else repair.step} replicas: {repair.made} created, "
            f"{left}{rate}{time_left}"
        )


def _format_work_backlog(backlog: BacklogFacts) -> str:
    if not backlog.left:
        return f"{backlog.work:<10} nothing left"
    size = f" ({human_bytes(backlog.left_bytes)})" if backlog.left_bytes else ""
    parts = [f"{plural(backlog.left, backlog.unit)}{size} left"]
    if per_s := backlog.per_s:
        parts.append(f"{per_s:.0f} a second" if per_s >= 1 else f"one every {human_seconds(1 / per_s)}")
    if backlog.seconds_left:
        parts.append(f"about {human_seconds(backlog.seconds_left)}")
    if backlog.oldest_s:
        parts.append(f"the oldest due for {human_seconds(backlog.oldest_s)}")
    return f"{backlog.work:<10} {', '.join(parts)}"


def _format_scrub_progress(member: MemberFacts) -> str:
    """Format the progress of a member's scrub. Return the empty string if no scrub is running."""
    scrubbed, rows = member.walk_rows, member.rows
    return f"  rows checked {100 * scrubbed // rows} %" if 0 < scrubbed < rows else ""


def _disk_health_details(chunkd: ChunkdFacts) -> Iterator[str]:
    """Yield the latency, fault counts and background work of a daemon. Values that are zero are left out."""
    if chunkd.latency_ms:
        yield f"{chunkd.latency_ms:g} ms"
    if chunkd.errors:
        yield plural(chunkd.errors, "error")
    if chunkd.bad:
        yield f"{chunkd.bad} corrupt"
    if chunkd.loading:
        yield "still listing its chunks"
    if chunkd.packs and chunkd.packs.expired_bytes:
        yield f"{human_bytes(chunkd.packs.expired_bytes)} to compact"
    if chunkd.scrub_seconds_left:
        yield f"scrub {chunkd.scrub_percent:.0f} % done, ends in {human_seconds(chunkd.scrub_seconds_left)}"
    if chunkd.scrubbed_ms:
        yield f"last scrub {time.strftime('%Y-%m-%d', time.localtime(chunkd.scrubbed_ms / 1000))}"


def _format_drain_progress(chunkd: ChunkdFacts) -> str:
    """Format the progress of a draining disk. Return the empty string if the disk is not draining."""
    if not chunkd.is_draining:
        return ""
    left = chunkd.draining
    return "  drained" if left == 0 else "  draining" if left is None else f"  draining, {plural(left, 'chunk')} left"


def _reason_suffix(reason: str) -> str:
    return f": {reason}" if reason else ""


def _print_processes(found: list[dict[str, Any]]) -> None:
    for process in found:
        click.echo(
            f"  {process['name']:<10} {process['state']:<12} pid "
            f"{process['pid'] or '-'}{_reason_suffix(process['reason'])}"
        )
