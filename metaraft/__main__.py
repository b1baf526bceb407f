"""`python -P -m metaraft --config FILE --node NAME [--prepare [--snapshot FILE] | --check]`: one metadata member.

Exit codes: 0 ended by SIGTERM or SIGINT (or the member is prepared), 70 internal failure, 74 the journal or database
failed, is corrupt or differs from the other members', 75 the next start installs a snapshot or repairs damage, or the
drive is back, 78 wrong configuration or folder (also: a folder without a journal).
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

from cluster.config import FILE_NAME, Config, MemberConfig, load, refuse_missing
from cluster.disk import FULL
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.exit_codes import RoleExit
from cluster.identity import load_identity
from cluster.idle import allow_idling
from cluster.log import get_logger
from cluster.outside_proxy import set_proxy
from cluster.process import notify_ready, start_role, use_one_heap
from cluster.rpc.catch_up import catch_up
from cluster.tasks import leaves
from cluster.work_folder import server_folders
from metaraft.backup.restore import prepare_from
from metaraft.raft.log import LostEntries
from metaraft.repair.start import is_lone, mended_files, note_start, note_stop, request_mending
from metaraft.server.crash_marker import check_last_crash, note_crash
from metaraft.server.member import Member
from metaraft.server.membership_sync import SlotLost, SlotRemoved
from metaraft.server.peer_histories import IsFork
from metaraft.server.unwritable import passing_fault, serve_reads
from metaraft.snapshot.install import RestartToInstall
from metaraft.state.machine import UnknownMeaning
from metaraft.storage.applier import DiskFailed, failing_disk
from metaraft.storage.database import Store
from metaraft.storage.divergence import StateDiverged
from metaraft.storage.filesystem import unsafe_when_full
from metaraft.storage.member_folder import initial_membership, prepare, store_directory
from metaraft.storage.quarantine import CORRUPTION_CODES, quarantine

DRAIN_S = 2.0
"""How long commands in progress may take after SIGTERM (not measured)."""

LOST = frozenset({"NoJournal", "NoStore"})
"""Refusals that a lost folder causes, as does one that was never prepared."""

_log = get_logger("metaraft")


def main() -> int:
    """Run the member named on the command line; returns the exit code."""
    parser = argparse.ArgumentParser(prog="python -m metaraft", description="One metadata member of a Trilith cluster.")
    instead = parser.add_mutually_exclusive_group()
    instead.add_argument("--prepare", action="store_true", help="create the member's journal and database, and exit")
    instead.add_argument("--check", action="store_true", help="verify all rows of the member's database, and exit")
    parser.add_argument("--snapshot", type=Path, metavar="FILE", help="with --prepare: restore this snapshot")
    options = start_role("metaraft", parser)
    if options.snapshot is not None and not options.prepare:
        parser.error("--snapshot needs --prepare")
    config = None
    try:
        config = load(options.config)
        set_proxy(config.outbound)
        node = config.role(options.node)
        if not isinstance(node, MemberConfig):
            raise Refused("WrongRole", f"{options.node} is not a metadata member in {options.config}")
        refuse_missing(node)
        if options.prepare:
            with failing_disk():
                _prepare(options.snapshot, config, node)
        elif options.check:
            with failing_disk():
                check(config, node)
        else:
            use_one_heap()
            return _serve(config, node)
    except Exception as error:  # noqa: BLE001 - each error becomes an exit code and a log line
        return _explain(error, options.node, config)
    return RoleExit.DONE


def _serve(config: Config, node: MemberConfig) -> int:
    """Run the member, and go on with reads alone if its drive takes no writes."""
    with contextlib.ExitStack() as held:
        try:
            with failing_disk():
                held.enter_context(mended_files(config, node))
            return _start(config, node)
        except Exception as error:
            damage = _damage_in(error)
            if damage and _restarts_to_mend(config, node, damage):
                return RoleExit.AGAIN
            if damage or (fault := passing_fault(error, config, node, is_lone=is_lone(config))) is None:
                raise
        return trio.run(serve_reads, node, config, fault)


def _damage_in(error: Exception) -> str:
    """What an error shows to be wrong with the content of the member's files, unless repair has just failed."""
    for failure in leaves(error):
        match failure.__cause__ if isinstance(failure, DiskFailed) else None:
            case Corrupt(code=code) if code != "NotMended":
                return str(failure)
            case OSError(errno=errno.ENOENT):
                return str(failure)
            case OSError(errno=errno.EIO, __cause__=lmdb.Error() as cause) if cause.code != errno.EIO:
                return str(failure)  # LMDB has found a contradiction, and the drive has reported nothing
            case _:
                pass
    return ""


def _restarts_to_mend(config: Config, node: MemberConfig, damage: str) -> bool:
    if restarts := is_lone(config) and request_mending(config.path(node.directory), damage):
        _log.error("damage_found", reason=f"{damage}. {node.name} restarts, and mends itself")
    return restarts


def _start(config: Config, node: MemberConfig) -> int:
    folder = config.path(node.directory)
    checking = [sys.executable, "-P", "-m", "metaraft", *sys.argv[1:], "--check"]
    advice = _start_again(node.name, config)
    with failing_disk():
        code = check_last_crash(folder, store_directory(config, node), checking, advice)
    if code == RoleExit.DISK and _restarts_to_mend(config, node, "its process has crashed"):
        return RoleExit.AGAIN
    if code == RoleExit.DONE:
        note_crash(folder)
        trio.run(run, node, config)
    return code


def _prepare(snapshot: Path | None, config: Config, node: MemberConfig) -> None:
    made = Path(config.base, FILE_NAME)
    if made.exists():  # while a cluster is being created, its file has another name
        raise Refused(
            "ClusterExists",
            f"the cluster of {made} exists, and so do its members. If {node.name} is lost: "
            + _remedy(node.name, config),
        )
    if snapshot is None:
        prepare(config, node)
    else:
        prepare_from(snapshot, config, node)


def check(config: Config, node: MemberConfig) -> None:
    """Verify all rows of a member that does not run; a corrupt database is quarantined.

    Blocking, and slow. Raises Refused (NoStore, StoreInUse, WrongStore), Corrupt, OSError.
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
    """Serve until SIGTERM or SIGINT."""
    me = load_identity(config, node.name)
    await catch_up(config, me)
    unsafe = unsafe_when_full(store_directory(config, node))
    if unsafe:
        reason = f"{unsafe}: this member may serve only reads while its disk is full"
        _log.warning("unsafe_file_system", folder=node.directory, reason=reason)
    with failing_disk():
        member = await trio.to_thread.run_sync(Member, config, node, me)
    folder = config.path(node.directory)
    member.mirror.serve_mending(await trio.to_thread.run_sync(note_start, folder))
    gc.freeze()  # objects that live as long as the process are not scanned again
    gc.set_threshold(20_000, 20, 50)
    try:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            async with trio.open_nursery() as nursery:
                listening = await nursery.start(member.run)
                _log.info("ready", listen=str(listening), slot=node.slot, applied=member.store.applied)
                notify_ready()
                nursery.start_soon(allow_idling, config)
                async for number in signals:
                    _log.info("ending", signal=signal.Signals(number).name)
                    break
                await member.drain(DRAIN_S)
                nursery.cancel_scope.cancel()
    finally:
        member.close()
    journal, store = member.journal, member.store
    synced = store.applied if journal.dirty else journal.last_index
    note_stop(folder, last_index=synced, applied=store.applied, used_bytes=store.used_bytes)


def _explain(error: Exception, name: str, config: Config | None) -> int:
    """Log why the process ends and what the operator must do; return the exit code."""
    errors = list(leaves(error))
    reason = "; ".join(map(str, errors))
    replace, is_alone = _remedy(name, config), config is not None and is_lone(config)
    untrusted = (
        "This member must not vote or serve with what it has: keep its folder for inspection, check the disk, then "
        + replace
    )
    if is_alone:
        untrusted = f"{name} cannot mend itself here: keep its folder, check the drive, then {replace}"

    def has(kind: type[Exception]) -> bool:
        return any(isinstance(one, kind) for one in errors)

    if has(SlotLost):
        remove = f"`trilith member remove {name}` on this host takes it out of cluster.toml"
        advice = remove if has(SlotRemoved) else f"After a move this is expected. If the new host is lost: {replace}"
        _log.critical("retired", reason=f"{reason}. {advice}")
        return RoleExit.CONFIG
    for kind, event, advice in (
        (IsFork, "fork_found", f"Its files are unchanged. To let this host join the others, {replace}"),
        (StateDiverged, "member_differs", untrusted),
        (LostEntries, "entries_lost", untrusted),
    ):
        if has(kind):
            _log.critical(event, reason=f"{reason}. {advice}")
            return RoleExit.DISK
    if any(isinstance(one, DiskFailed) and getattr(one.__cause__, "errno", None) in FULL for one in errors):
        _log.critical("disk_full", reason=f"{reason}. {name} restarts by itself, and serves once there is space")
        return RoleExit.INTERNAL
    if has(DiskFailed):
        corrupt = any(isinstance(one.__cause__, Corrupt) for one in errors)
        _log.critical("disk_failed", reason=f"{reason}. {untrusted if corrupt else _start_again(name, config)}")
        return RoleExit.DISK
    if all(isinstance(one, RestartToInstall) for one in errors):
        _log.info("ending", reason=str(errors[0]))
        return RoleExit.AGAIN
    if has(UnknownMeaning):
        _log.critical("log_not_understood", reason=f"{errors[0]}; this member needs a newer program")
        return RoleExit.CONFIG
    if all(isinstance(one, Unavailable) for one in errors):  # such as a disk without space for the start
        _log.error("not_started", reason=reason)
        return RoleExit.INTERNAL
    if all(isinstance(one, Refused) for one in errors):
        lost = f". If it was there before, it is lost, and with it what {name} promised: {replace}"
        if is_alone:
            lost = f". Mount its drive; if that is lost or replaced, {replace}"
        for one in errors:
            code = getattr(one, "code", "")
            _log.error("refused", code=code, reason=f"{one}{lost if code in LOST else ''}")
        return RoleExit.CONFIG
    _log.critical("failed", exc_info=error)
    return RoleExit.INTERNAL


def _is_replaced_by_server(config: Config | None) -> bool:
    """Whether this is one of several members of a server with several folders (`api.host.folders.monitor`)."""
    return config is not None and not is_lone(config) and len(server_folders(config.base)) > 1


def _remedy(name: str, config: Config | None) -> str:
    """What brings back a member whose files are useless."""
    if config is not None and is_lone(config):
        return "`trilith recover DIRECTORY` saves what is left"
    return (
        "wait until the server has replaced it"
        if _is_replaced_by_server(config)
        else f"`trilith member replace {name}`"
    )


def _start_again(name: str, config: Config | None) -> str:
    if _is_replaced_by_server(config):
        return f"The server starts {name} again, or replaces it, once its drive works"
    return f"Check the disk and start {name} again; if it cannot be trusted, {_remedy(name, config)}"


if __name__ == "__main__":
    sys.exit(main())
