"""Runs one metadata member.

Usage: `python -P -m metaraft --config FILE --node NAME [--prepare [--snapshot FILE] | --check]`.

Exit codes:
* 0: SIGTERM or SIGINT stopped the member, or `--prepare` has finished.
* 70: an internal failure.
* 74: the journal or the database failed, is corrupt, or differs from that of the other members.
* 75: the member must be restarted, to install a snapshot, to repair damage, or because its drive works again.
* 78: the configuration or the folder is wrong. This includes a folder without a journal.

The last log line says what the operator must do.
"""

import argparse
import contextlib
import errno
import gc
import signal
import sys
from pathlib import Path

import lmdb
import trio

from cluster.config import FILE_NAME, Config, MemberConfig, check_folder_available, load
from cluster.disk import DISK_FULL_ERRNOS
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.exit_codes import RoleExit
from cluster.feature_level import LEVEL_MIN
from cluster.identity import load_identity
from cluster.idle import run_idle_tracker
from cluster.log import get_logger
from cluster.outside_proxy import apply_outbound_config
from cluster.process import initialize_node, notify_supervisor_ready, use_single_malloc_arena
from cluster.rpc.catch_up import catch_up_key_registry
from cluster.tasks import leaf_exceptions
from cluster.volumes import missing_durability_error
from cluster.work_folder import server_folders
from metaraft.backup.restore import restore_member_from_backup
from metaraft.raft.log import LostEntries
from metaraft.repair.errors import NOT_REPAIRED
from metaraft.repair.start import (
    has_single_member,
    record_clean_stop,
    record_member_start,
    repair_files_before_start,
    request_repair,
)
from metaraft.server.crash_marker import check_last_crash, enable_crash_marker
from metaraft.server.member import Member
from metaraft.server.membership_sync import MemberRemoved, MemberRetired
from metaraft.server.peer_histories import ForkDetected
from metaraft.server.successor_watch import refuse_if_recovered_elsewhere
from metaraft.server.unwritable import find_transient_drive_fault, run_read_only_member
from metaraft.snapshot.install import RestartToInstall
from metaraft.state.machine import UnknownMeaning
from metaraft.storage.applier import DiskFailed, translate_disk_errors
from metaraft.storage.database import Store
from metaraft.storage.divergence import StateDiverged
from metaraft.storage.filesystem import describe_full_disk_risk
from metaraft.storage.member_folder import create_member_files, initial_membership, store_directory
from metaraft.storage.quarantine import CORRUPTION_CODES, quarantine
lazy from metaraft.server.upgrade import LevelUpgrade

DRAIN_S = 2.0
"""How long the member waits for commands in progress after SIGTERM. The value is not measured."""

LOST_FOLDER_CODES = frozenset({"NoJournal", "NoStore"})
"""The error codes that mean that the member's folder was lost or was never prepared."""

_log = get_logger("metaraft")


def main() -> int:
    """Run the member that the command line specifies, and return the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m metaraft", description="Run one metadata member of a Trilith cluster."
    )
    instead = parser.add_mutually_exclusive_group()
    instead.add_argument("--prepare", action="store_true", help="create the member's journal and database, and exit")
    instead.add_argument("--check", action="store_true", help="verify all rows of the member's database, and exit")
    parser.add_argument(
        "--snapshot", type=Path, metavar="FILE", help="with --prepare: fill the new database from this snapshot file"
    )
    options = initialize_node("metaraft", parser)
    if options.snapshot is not None and not options.prepare:
        parser.error("--snapshot can only be used together with --prepare")
    config = None
    try:
        config = load(options.config)
        apply_outbound_config(config.outbound)
        node = config.node_named(options.node)
        if not isinstance(node, MemberConfig):
            raise Refused("WrongRole", f"{options.node} is not a metadata member in {options.config}")
        check_folder_available(node)
        if options.prepare:
            with translate_disk_errors():
                _create_member_files(options.snapshot, config, node)
        elif options.check:
            with translate_disk_errors():
                verify_database(config, node)
        else:
            refuse_if_recovered_elsewhere(config.path(node.directory))
            use_single_malloc_arena()
            return _run_member_with_read_only_fallback(config, node)
    except Exception as error:  # noqa: BLE001 - every error is turned into an exit code and a log line
        return _log_exit_reason(error, options.node, config)
    return RoleExit.DONE


def _run_member_with_read_only_fallback(config: Config, node: MemberConfig) -> int:
    """Run the member and return its exit code. If its drive rejects writes, fall back to serving only reads."""
    with contextlib.ExitStack() as held:
        try:
            with translate_disk_errors():
                held.enter_context(repair_files_before_start(config, node))
            if refusal := missing_durability_error(config.path(node.directory)):
                raise refusal
            return _check_last_crash_and_run_member(config, node)
        except Exception as error:
            damage = _describe_damage(error)
            if damage and _request_repair_on_restart(config, node, damage):
                return RoleExit.AGAIN
            if (
                damage
                or (fault := find_transient_drive_fault(error, config, node, is_lone=has_single_member(config))) is None
            ):
                raise
        return trio.run(run_read_only_member, node, config, fault)


def _describe_damage(error: Exception) -> str:
    """Return the damage to the member's files that the error reports, or the empty string if it reports none.

    An error from a repair that has just failed also yields the empty string.
    """
    for failure in leaf_exceptions(error):
        match failure.__cause__ if isinstance(failure, DiskFailed) else None:
            case Corrupt(code=code) if code != NOT_REPAIRED:
                return str(failure)
            case OSError(errno=errno.ENOENT):
                return str(failure)
            case OSError(errno=errno.EIO, __cause__=lmdb.Error() as cause) if cause.code != errno.EIO:
                return str(failure)  # LMDB found an inconsistency in its file; the drive itself reported no error
            case _:
                pass
    return ""


def _request_repair_on_restart(config: Config, node: MemberConfig, damage: str) -> bool:
    if restarts := has_single_member(config) and request_repair(config.path(node.directory), damage):
        _log.error("damage_found", reason=f"{damage}. {node.name} will restart and repair its files")
    return restarts


def _check_last_crash_and_run_member(config: Config, node: MemberConfig) -> int:
    folder = config.path(node.directory)
    checking = [sys.executable, "-P", "-m", "metaraft", *sys.argv[1:], "--check"]
    advice = _restart_advice(node.name, config)
    with translate_disk_errors():
        code = check_last_crash(folder, store_directory(config, node), checking, advice)
    if code == RoleExit.DISK and _request_repair_on_restart(config, node, "the member's process has crashed"):
        return RoleExit.AGAIN
    if code == RoleExit.DONE:
        enable_crash_marker(folder)
        trio.run(run, node, config)
    return code


def _create_member_files(snapshot: Path | None, config: Config, node: MemberConfig) -> None:
    made = Path(config.base, FILE_NAME)
    if made.exists():  # the configuration file is renamed to `cluster.toml` only once the cluster has been created
        raise Refused(
            "ClusterExists",
            f"the cluster configured in {made} already has its members. If the files of {node.name} are lost: "
            + _replacement_advice(node.name, config),
        )
    if snapshot is None:
        create_member_files(config, node)
    else:
        restore_member_from_backup(snapshot, config, node)


def verify_database(config: Config, node: MemberConfig) -> None:
    """Verify all rows of a stopped member's database, and quarantine the database if it is corrupt.

    Slow and blocking. Raises Refused if the database is missing (NoStore), open in another process (StoreInUse) or from
    another cluster (WrongStore); Corrupt if it is damaged; and OSError if the drive fails.
    """
    directory = store_directory(config, node)
    try:
        store = Store.open(
            directory, cluster_id=config.cluster_id, limits=config.limits, initial_membership=initial_membership(config)
        )
        with contextlib.closing(store):
            walked = store.verify_rows()
    except Corrupt as error:
        if error.code in CORRUPTION_CODES:
            quarantine(directory, str(error))
        raise
    _log.info("checked", rows=walked.rows, applied=walked.applied)


async def run(node: MemberConfig, config: Config) -> None:
    """Run the member until the process receives SIGTERM or SIGINT."""
    me = load_identity(config, node.name)
    await catch_up_key_registry(config, me)
    unsafe = describe_full_disk_risk(store_directory(config, node))
    if unsafe:
        reason = f"{unsafe}: if the drive fills up, this member may be able to serve only reads"
        _log.warning("unsafe_file_system", folder=node.directory, reason=reason)
    with translate_disk_errors():
        member = await trio.to_thread.run_sync(Member, config, node, me)
    folder = config.path(node.directory)
    member.mirror.enable_repair_support(await trio.to_thread.run_sync(record_member_start, folder))
    # Created before the member responds, so that its first status already says what this host lacks.
    is_old = member.store.level < LEVEL_MIN
    upgrade = await trio.to_thread.run_sync(LevelUpgrade, config, node, me, member) if is_old else None
    gc.freeze()  # keeps the garbage collector from rescanning objects that last for the whole process
    gc.set_threshold(20_000, 20, 50)
    try:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            async with trio.open_nursery() as nursery:
                listening = await nursery.start(member.run)
                _log.info("ready", listen=str(listening), slot=node.slot, applied=member.store.applied)
                notify_supervisor_ready()
                nursery.start_soon(run_idle_tracker, config)
                if upgrade is not None:
                    nursery.start_soon(upgrade.run)
                async for number in signals:
                    _log.info("ending", signal=signal.Signals(number).name)
                    break
                await member.drain(DRAIN_S)
                nursery.cancel_scope.cancel()
    finally:
        member.close()
    journal, store = member.journal, member.store
    synced = store.applied if journal.dirty else journal.last_index
    record_clean_stop(folder, last_index=synced, applied=store.applied, used_bytes=store.used_bytes)


def _log_exit_reason(error: Exception, name: str, config: Config | None) -> int:
    """Log why the member's process exits and what the operator must do, and return the exit code."""
    errors = list(leaf_exceptions(error))
    reason = "; ".join(map(str, errors))
    replace, is_alone = _replacement_advice(name, config), config is not None and has_single_member(config)
    untrusted = (
        "This member's files cannot be trusted, so it must not vote or serve requests: "
        "keep its folder for inspection, check the disk, then "
    ) + replace
    if is_alone:
        untrusted = f"{name} cannot repair its files automatically: keep its folder, check the drive, then {replace}"

    def has(kind: type[Exception]) -> bool:
        return any(isinstance(one, kind) for one in errors)

    if has(MemberRetired):
        remove = f"Run `trilith member remove {name}` on this host to remove the member from cluster.toml"
        advice = (
            remove
            if has(MemberRemoved)
            else f"This is expected if the member was moved to another host. If that host is lost: {replace}"
        )
        _log.critical("retired", reason=f"{reason}. {advice}")
        return RoleExit.CONFIG
    for kind, event, advice in (
        (
            ForkDetected,
            "fork_found",
            f"The member's files were not changed. To let this host rejoin the other hosts, {replace}",
        ),
        (StateDiverged, "member_differs", untrusted),
        (LostEntries, "entries_lost", untrusted),
    ):
        if has(kind):
            _log.critical(event, reason=f"{reason}. {advice}")
            return RoleExit.DISK
    if any(isinstance(one, DiskFailed) and getattr(one.__cause__, "errno", None) in DISK_FULL_ERRNOS for one in errors):
        _log.critical(
            "disk_full",
            reason=f"{reason}. {name} restarts automatically, and serves requests again once the drive has free space",
        )
        return RoleExit.INTERNAL
    if has(DiskFailed):
        corrupt = any(isinstance(one.__cause__, Corrupt) for one in errors)
        _log.critical("disk_failed", reason=f"{reason}. {untrusted if corrupt else _restart_advice(name, config)}")
        return RoleExit.DISK
    if all(isinstance(one, RestartToInstall) for one in errors):
        _log.info("ending", reason=str(errors[0]))
        return RoleExit.AGAIN
    if has(UnknownMeaning):
        _log.critical("log_not_understood", reason=f"{errors[0]}; upgrade this member to a newer version of Trilith")
        return RoleExit.CONFIG
    # For example, the drive has too little free space for the member to start.
    if all(isinstance(one, Unavailable) for one in errors):
        _log.error("not_started", reason=reason)
        return RoleExit.INTERNAL
    if all(isinstance(one, Refused) for one in errors):
        lost = f". If the folder had data before, {name} has lost its votes and acknowledged writes: {replace}"
        if is_alone:
            lost = f". Mount the member's drive; if the drive is lost or was replaced, {replace}"
        for one in errors:
            code = getattr(one, "code", "")
            _log.error("refused", code=code, reason=f"{one}{lost if code in LOST_FOLDER_CODES else ''}")
        return RoleExit.CONFIG
    _log.critical("failed", exc_info=error)
    return RoleExit.INTERNAL


def _is_replaced_by_server(config: Config | None) -> bool:
    """Return whether `trilith server` replaces this member automatically if it fails.

    That is the case for one of several members of a server with several folders (`api.host.folders.monitor`).
    """
    return config is not None and not has_single_member(config) and len(server_folders(config.base)) > 1


def _replacement_advice(name: str, config: Config | None) -> str:
    """Return the advice on how to bring back a member whose files are unusable."""
    if config is not None and has_single_member(config):
        return "run `trilith recover DIRECTORY` to recover the remaining data"
    return (
        "wait until the server has replaced the member"
        if _is_replaced_by_server(config)
        else f"run `trilith member replace {name}`"
    )


def _restart_advice(name: str, config: Config | None) -> str:
    if _is_replaced_by_server(config):
        return f"The server restarts or replaces {name} once its drive works again"
    return f"Check the disk and start {name} again; if the disk is unreliable, {_replacement_advice(name, config)}"


if __name__ == "__main__":
    sys.exit(main())
