"""`trilith standby`: manages the standbys of a primary, and tests and promotes a standby."""

import os
import shlex
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote, urlsplit

import click
from msgspec.structs import replace

from api.cli.options import (
    TEXT,
    SelectedCluster,
    SizeType,
    dir_option,
    json_option,
    load_cluster_config,
    plan_option,
    uses_operator_port,
    yes_option,
)
from api.cli.output import confirm, format_table, print_json, print_message
from api.client.endpoint import find_connection_settings
from api.client.progress import escape_for_terminal
from api.operator.schema import (
    NewStandby,
    Promotion,
    PromotionRequest,
    StandbyAdded,
    StandbyFacts,
    StandbyLimit,
    StandbyList,
    StatusFacts,
)
from api.operator.standby.protocol import parse_standby_token
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.exit_codes import CommandExit
from cluster.local.lost_changes import confirm_lost_changes, read_lost_changes
from cluster.local.standby import RESTARTING_PID_FILE, read_standby_record
from cluster.ports import is_loopback
from cluster.process import read_pid
from cluster.text import human_bytes, human_seconds, plural
from cluster.work_folder import has_running_supervisor, work_folder_if_running
from trilith._client.http import HttpClient, decode
lazy from api.host.admin.check import run_check
lazy from api.host.standby.drill import run_drill
lazy from api.operator.admin.check.text import object_display_name
lazy from api.operator.admin.schema import CheckRequest

_UNFENCED_WARNING = "warning: the old primary is not fenced, and serves clients if it runs; stop it if you can"
_TWO_WRITERS = "if a standby was promoted, both sites will accept writes, and those at this site will be lost"
RESTART_TIMEOUT_S = 300.0
_STOPPED_S = 20.0
"""How long no process may hold the server's folder before it counts as stopped."""
_BANDWIDTH_HELP = "The bytes per second that the standby may fetch, such as 10MiB; 0 means no limit."


@click.command()
@click.argument("name", type=TEXT)
@click.option(
    "--origin",
    "urls",
    metavar="URL",
    type=TEXT,
    multiple=True,
    help="URL at which the standby reaches this cluster's object port; repeatable (default: as for an edge).",
)
@click.option("--bandwidth", type=SizeType(), default=0, help=_BANDWIDTH_HELP)
@uses_operator_port
def add(name: str, urls: tuple[str, ...], bandwidth: int, cluster: SelectedCluster, as_json: bool) -> None:
    """Register a standby, and print its token.

    The token works once. Whoever uses it gets all data and all keys of this cluster.

    A standby needs as much raw space as this cluster's objects, or less if it has too few drives for their copies. This
    cluster needs space for a copy of its metadata while the standby makes its first copy, and can have eight standbys.
    It keeps the changes for an absent standby for up to two days, unless a drive is nearly full. After that, the
    standby copies the metadata again, and reuses its chunks.

    Until its promotion, a standby has its own root key and settings. It fails the readiness checks, so that a load
    balancer sends it no clients; its container can use /minio/health/status. Add and replace its drives as on any
    server.

    Remove the standby and add it again if this cluster's address changes, if the standby loses its metadata drive, or
    to give up one of its drives.
    """
    response = cluster.operator().send_json("POST", "/standbys", NewStandby(name, urls, bandwidth), idempotent=False)
    added = decode(response, StandbyAdded)
    if as_json:
        print_json(added)
        return
    click.echo(added.token)
    print_message(
        escape_for_terminal(f"this token works once, and points to {', '.join(added.urls)}. On the standby, run:")
    )
    print_message("  trilith server FOLDER... --standby TOKEN")
    if all(is_loopback(urlsplit(url).hostname or "") for url in added.urls):
        print_message("warning: only this machine can reach that address; --origin URL sets another one")
    if not urls and parse_standby_token(added.token).is_fixed:
        print_message(
            "warning: that is the public URL. Once its name points to the promoted standby, the standby cannot fence "
            "this site; --origin URL sets an address that stays with this site"
        )


@click.command("list")
@uses_operator_port
def show(cluster: SelectedCluster, as_json: bool) -> None:
    """List the standbys, with their lag.

    The lag in seconds is the age of the standby's state. The lag in bytes covers only the changes that it knows of, so
    it does not grow without contact. The states are:

    \b
    current     the lag is below a minute
    behind      the lag is a minute or more
    new         the token has not been used
    connecting  one of the sites has just started
    copying     the standby is making a complete copy
    silent      the sites have had no contact for 30 seconds
    failing     it has an error or damaged data, or its primary is fenced
    incomplete  the primary has lost chunks that the standby lacks too
    promoted    it has fenced this site, in order to replace it
    """
    found = decode(cluster.operator().call("GET", "/standbys"), StandbyList)
    if as_json:
        print_json(found)
    elif found.standbys:
        click.echo(format_table([("NAME", "STATE", "LAG", "TO FETCH", "LIMIT"), *map(_standby_row, found.standbys)]))
    else:
        print_message("this cluster has no standby; `trilith standby add NAME` adds one")


def _standby_row(one: StandbyFacts) -> tuple[str, ...]:
    return (
        one.name,
        one.state,
        "unknown" if one.lag_s is None else human_seconds(one.lag_s),
        "-" if one.lag_bytes is None else human_bytes(one.lag_bytes),
        f"{human_bytes(one.bytes_per_s)}/s" if one.bytes_per_s else "none",
    )


@click.command("set")
@click.argument("name", type=TEXT)
@click.option("--bandwidth", type=SizeType(), required=True, help=_BANDWIDTH_HELP)
@uses_operator_port
def change(name: str, bandwidth: int, cluster: SelectedCluster, as_json: bool) -> None:
    """Change the bandwidth limit of a standby."""
    cluster.operator().send_json("PUT", f"/standbys/{quote(name, safe='')}", limit := StandbyLimit(bandwidth)).body()
    print_json(limit) if as_json else print_message(escape_for_terminal(f"changed the limit of the standby {name}"))


@click.command()
@click.argument("name", type=TEXT)
@click.option(
    "--force", is_flag=True, help="Serve clients again, although this standby has begun to replace the cluster."
)
@yes_option
@uses_operator_port
def remove(name: str, force: bool, yes: bool, cluster: SelectedCluster, as_json: bool) -> None:
    """Remove a standby, and revoke its credential.

    The standby keeps the data and the keys that it has.

    With --force, the command also lifts the fence of a standby that was lost during its promotion. If that standby
    still runs as a primary, both sites then accept writes.
    """
    operator, role = cluster.operator(), ""
    with suppress(TrilithError):  # a revocation must not depend on the status, or on the permission to read it
        role = decode(operator.call("GET", "/status"), StatusFacts).role
    if role == "waiting" or (force and role == "replaced"):
        print_message(f"warning: this site may then serve again; {_TWO_WRITERS}")
        if not yes and os.isatty(0) and os.isatty(2):
            confirm()
    try:
        operator.call("DELETE", f"/standbys/{quote(name, safe='')}", query={"unfence": "true"} if force else {}).body()
    except Refused as error:
        if error.code == "StandbyPromoted":
            error.message += "; only if that standby is lost for good, use --force to let this cluster serve again"
        raise
    print_json({"removed": name}) if as_json else print_message(escape_for_terminal(f"removed the standby {name}"))


@click.command()
@yes_option
@uses_operator_port
def skip(yes: bool, cluster: SelectedCluster, as_json: bool) -> None:
    """Serve clients without waiting for the standbys.

    After a start, a primary waits for a call from each standby, because one of them may have replaced it. This command
    ends that wait until the next start. The standbys stay registered.

    A rolling restart causes no wait. systemd and `trilith up --detach` count a waiting primary as started, so let a
    script wait for /minio/health/ready.
    """
    operator = cluster.operator()
    facts = decode(operator.call("GET", "/status"), StatusFacts)
    is_waiting = facts.role == "waiting" or "standbys" in facts.unknown
    if is_waiting and not yes:
        print_message(_TWO_WRITERS)
        confirm()
    if yes or is_waiting or facts.role != "primary":  # a standby and a replaced site refuse, with the reason
        operator.call("POST", "/standbys/wait/skip").body()
    outcome = "no longer waits" if is_waiting else "does not wait"
    print_json({"was_waiting": is_waiting}) if as_json else print_message(f"this site {outcome} for its standbys")


@click.command()
@click.option("--force", is_flag=True, help="Promote even if the primary is unreachable, or content is missing.")
@plan_option
@yes_option
@dir_option("the standby")
@json_option
def promote(force: bool, plan: bool, yes: bool, directory: str | None, as_json: bool) -> None:
    """Make this standby the primary.

    The old primary stops serving first, so no write is lost. If the promotion fails, the old primary serves again.

    Use --force only if the primary is lost. The changes that have not arrived are then lost too, and an old primary
    that still runs serves until this site can reach it.

    A primary that cannot write cannot be fenced. Stop it once the standby is current, and use --force.

    The server keeps its command line, its own certificate, and its MINIO_ variables, which override the primary's
    settings. Buckets and storage classes that need more drives than it has get its default redundancy, but objects that
    are already in a class keep their scheme. Other standbys need a new token from this site, and --discard-newer.
    """
    config = load_cluster_config(directory)
    home, record = config.home, read_standby_record(config.base)
    resume = f"trilith resume --dir {shlex.quote(home)}"
    if record is not None and record.stage != "following":  # an earlier command may have been interrupted
        print_message("this site was promoted earlier; waiting for its server")
        _wait_until_primary(home)
        is_fence_pending = _is_fence_pending(home)
        if as_json:
            print_json({"is_done": True, "is_fence_pending": is_fence_pending})
        else:
            click.echo("this site is the primary already")
        if is_fence_pending:
            print_message(_UNFENCED_WARNING)
        print_message(f"if its background work is still paused, run: {resume}")
        return
    found = _request_promotion(home, PromotionRequest(force, plan=True))
    if plan:
        print_json(found) if as_json else _print_promotion_plan(found, force=force)
        return
    if not yes:
        _print_promotion_plan(found, force=force)
        confirm()
    found = _run_promotion(home, found, force=force)
    if not as_json:
        _print_promoted_state(found)
    _wait_until_primary(home)
    print_json(found) if as_json else click.echo("this site is the primary")
    if _is_fence_pending(home):
        print_message(_UNFENCED_WARNING)
    print_message(f"point the clients to it. Background work is paused until you run: {resume}")
    if found.damage:
        _print_missing_objects(home, print_message if as_json else click.echo)


def _print_missing_objects(directory: str, print_line: Callable[[str], object]) -> None:
    print_message("looking for objects that lack content; `trilith check` repeats this")
    try:
        report = run_check(load_cluster_config(directory), CheckRequest(restart=True)).report
    except TrilithError as error:  # the promotion has succeeded
        print_message(escape_for_terminal(f"the check has failed: {error.message}"))
        return
    print_line(f"{plural(report.objects_lost, 'object lacks', 'objects lack')} content")
    for one in (one for one in report.objects if one.lost):
        print_line(f"  {object_display_name(one)}")
    if report.objects_lost:
        print_message("`trilith check --delete-lost` deletes them")


def _run_promotion(directory: str, found: Promotion, *, force: bool) -> Promotion:
    """Repeat the request until the promotion is decided. Each request waits for some seconds."""
    try:
        while not (found := _request_promotion(directory, PromotionRequest(force))).is_done:
            _print_promotion_progress(found)
    except TrilithError as error:
        record = read_standby_record(load_cluster_config(directory).base)
        if record is None or record.stage == "following" or error.code == "NotStored":
            if error.code == "StandbyBehind":
                error.message += ". `trilith standby promote --help` says what to do if the primary is lost"
            raise
        # The server has restarted between two requests. Only a forced promotion ends without all changes.
        return replace(found, is_done=True, has_fenced=record.may_have_fenced, is_lossless=not force)
    return found


def _request_promotion(directory: str, request: PromotionRequest) -> Promotion:
    with HttpClient(find_connection_settings(directory, None, operator=True), attempts=1) as client:
        return decode(client.send_json("POST", "/promotion", request), Promotion)


def _is_fence_pending(directory: str) -> bool:
    record = read_standby_record(load_cluster_config(directory).base)
    return record is not None and record.stage == "promoted" and not record.may_have_fenced


def _print_promotion_progress(found: Promotion) -> None:
    left = found.problem or f"{human_bytes(found.behind_bytes)} are left"
    primary = "the primary still serves clients"
    if found.has_fenced:
        primary = "the primary has stopped serving"
    print_message(escape_for_terminal(f"catching up: {left} ({primary})"))


def _print_promotion_plan(found: Promotion, *, force: bool) -> None:
    if force:
        _print_promoted_state(found)
        return
    print_message("the primary will stop serving its clients, and this site will take over with all its changes")
    if found.problem:
        print_message(escape_for_terminal(f"the standby has a problem: {found.problem}"))


def _print_promoted_state(found: Promotion) -> None:
    lines = [f"the standby has all changes up to {found.complete_until}; any later ones stay at the old primary"]
    if found.is_lossless:
        lines = ["the old primary has stopped serving, and the standby has all its changes"]
    elif found.unapplied:
        lines += [
            f"it knows of {plural(found.unapplied, 'later change')}:",
            *(f"  {one}" for one in found.unapplied_names),
        ]
    if problem := found.problem.removeprefix(found.damage).removeprefix("; "):
        lines.append(f"it has a problem: {problem}")
    for line in (*lines, *[f"warning: the standby is incomplete: {found.damage}"] * bool(found.damage)):
        click.echo(escape_for_terminal(line))


def _wait_until_primary(directory: str) -> None:
    began = running_at = time.monotonic()
    role = ""
    while role != "replaced" and (now := time.monotonic()) < began + RESTART_TIMEOUT_S:
        folder = Path(directory)
        if has_running_supervisor(work_folder_if_running(folder)) or read_pid(folder / RESTARTING_PID_FILE):
            running_at = now
        elif now > running_at + _STOPPED_S:
            raise Unavailable("NotRunning", "the server is not running; start it, and it serves as the primary")
        # The port and the root key change with the restart.
        with (
            suppress(TrilithError, OSError),
            HttpClient(find_connection_settings(directory, None, operator=True), attempts=1) as client,
        ):
            facts = decode(client.call("GET", "/status"), StatusFacts)
            if (role := facts.role) == "primary" and facts.ready:
                return
        time.sleep(0.2)
    if role == "replaced":
        raise Refused("NotAStandby", "another site has replaced this one; make this site its standby first")
    raise Unavailable("NotReady", "the server is not ready yet; see its output. Its start finishes the promotion")


@click.command()
@plan_option
@yes_option
@dir_option("the promoted standby")
@json_option
def lost(plan: bool, yes: bool, directory: str | None, as_json: bool) -> None:
    """List the changes to users, keys and policies that a forced promotion has lost.

    Repeat them at this site, and then confirm that. The status reports them until then.
    """
    config = load_cluster_config(directory)
    changes = read_lost_changes(config.base).pending
    if as_json:
        print_json({"changes": [one.text for one in changes]})
    elif changes:
        click.echo("\n".join(escape_for_terminal(one.text) for one in changes))
    else:
        print_message("this site knows of no lost changes to users, keys or policies")
    if changes and not plan:
        if not yes:
            print_message("continue once you have repeated these changes; the status then no longer reports them")
            confirm()
        confirm_lost_changes(config.base, changes)


@click.command()
@dir_option("the standby")
@json_option
def drill(directory: str | None, as_json: bool) -> None:
    """Test a promotion on a copy of this standby's metadata.

    The drill verifies the metadata, and looks up every chunk on the disks. It then promotes the copy, reads the first
    MiB of 20 objects in each bucket, and writes one. The standby keeps following. The exit code is 8 if anything fails.

    The copy needs free space, and the standby applies no changes while the copy is being made.
    """
    config = load_cluster_config(directory)
    report = run_drill(config)
    if as_json:
        print_json(report)
    else:
        click.echo(
            f"state of {report.state_time}: {plural(report.buckets, 'bucket')}, {plural(report.chunks, 'chunk')}"
        )
        refused = f"; the root key was refused {plural(report.refused, 'request')}" * bool(report.refused)
        click.echo(
            f"the promoted copy served {plural(report.reads, 'read')} and {plural(report.writes, 'write')}{refused}"
        )
        for line in (*report.failures, "the drill has failed" if report.failures else "the drill has passed"):
            click.echo(escape_for_terminal(line))
    if report.failures:
        sys.exit(CommandExit.INCOMPLETE)
