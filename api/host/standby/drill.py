"""Tests a promotion on a copy of a standby's database. All functions block.

The copy is promoted by the same code as the standby. It then runs with its own member and API process on free loopback
ports, and with the standby's chunk daemons. It has no steward, so it deletes nothing and sends no event. The standby
keeps following, but deletes no file meanwhile. Its audit later deletes the chunks of the test writes.
"""

import secrets
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import islice
from pathlib import Path

import msgspec
import trio
from msgspec.structs import replace

from api.client.endpoint import local_root_connection_settings
from api.client.s3 import S3Client, s3_path
from api.core.data.space import disks_in_use
from api.host.background import wait_until
from api.host.session import run_with_admin
from api.host.standby.promotion import adopt_primary_setup, promote_replica
from api.operator.admin.action import Admin
from api.operator.standby.content import is_readable, locate_on_own_disks
from api.operator.standby.replica import Progress, ReplicaFiles, last_entry_time_ms, page_of_chunks
from api.runtime.http.timestamps import iso_time_in_seconds
from cluster.config import (
    FILE_NAME,
    AlertsConfig,
    ApiConfig,
    AuditConfig,
    Config,
    MirrorConfig,
    dump,
    load,
    parse_address,
    role_of,
)
from cluster.disk import write_file
from cluster.errors import Refused, TrilithError, Unavailable, suppress_unavailable
from cluster.host_files import APPLIED_VARIABLES_FILE
from cluster.limits import MIB
from cluster.local.role_logs import reason_in_last_log_line
from cluster.local.standby import is_standby
from cluster.local.supervisor import RUN_NAME, role_command
from cluster.master_key import supplying
from cluster.ports import free_loopback_ports
from cluster.process import make_parent_death_hook
from cluster.text import plural
from metaraft.protocol.model import CODED_BYTES_MIN
from metaraft.rows.lmdb import DATA_FILE, LmdbReader
from metaraft.snapshot.snapshot_file import open_snapshot, require_free_space
from metaraft.storage.inspect import verify_all_rows
from trilith._client.http import HttpClient
from trilith._client.listings import list_buckets, list_objects
from trilith._client.names import Name

READS_PER_BUCKET = 20
READ_BYTES = MIB
TIMEOUT_S = 120.0

_REFUSALS_BY_RULE = frozenset({"AccessDenied", "InvalidRequest", "QuotaExceeded", "KMS.DisabledException"})
"""The errors with which the primary would respond too: for a policy, a client's key, a quota or a disabled key."""


class DrillReport(msgspec.Struct):
    """The result of a drill on the state whose last change was at `state_time`.

    `refused` counts the requests that the root key may not make, such as reads of objects with a client's key.
    """

    state_time: str
    chunks: int = 0
    buckets: int = 0
    reads: int = 0
    writes: int = 0
    refused: int = 0
    failures: list[str] = []


def run_drill(config: Config) -> DrillReport:
    """Run a drill on a running standby.

    Raises Refused (NotAStandby, StandbyIncomplete) if there is nothing to promote, Corrupt if the database or the keys
    are damaged, and Unavailable if the copy does not fit (NoRoom) or does not start (NotReady).
    """
    if not is_standby(config.base):
        raise Refused("NotAStandby", "this cluster is not a standby; run the drill on the standby's host")
    if not (files := ReplicaFiles(config)).current.exists():
        raise Refused("StandbyIncomplete", "the standby has not finished its first copy; see `trilith status`")
    disks = disks_in_use(run_with_admin(config, Admin.read_space, quiet=True))
    files.drill.mkdir(0o700, exist_ok=True)
    with ExitStack() as stack:
        _wait_for_lock(stack, files, files.drill)
        files.remove(*files.drill.iterdir())  # a killed drill leaves its files
        stack.callback(files.remove, files.drill)
        progress = _copy_database(files, database := files.drill / "cluster" / "member" / "copy")
        report = run_with_admin(config, partial(_check_rows_and_chunks, database / DATA_FILE))
        report.failures += ["the standby's metadata is damaged"] * progress.is_damaged
        stack.enter_context(supplying(config.master_key))
        sockets = stack.enter_context(tempfile.TemporaryDirectory(prefix="trilith-drill-"))
        promote_replica(database, copy := _configure_copy(config, files, progress, sockets), disks)
        with _running(copy) as client:
            _read_and_write(client, report)
    return report


def _wait_for_lock(stack: ExitStack, files: ReplicaFiles, folder: Path) -> None:
    def lock() -> bool:
        with suppress_unavailable("DrillUnderWay"):
            stack.enter_context(files.locked(folder))
            return True
        return False

    if not wait_until(lock, TIMEOUT_S, 0.02):
        stack.enter_context(files.locked(folder))


def _copy_database(files: ReplicaFiles, target: Path) -> Progress:
    with ExitStack() as stack:
        _wait_for_lock(stack, files, files.folder)
        require_free_space(files.folder, (files.current / DATA_FILE).stat().st_size)
        target.mkdir(parents=True)
        shutil.copyfile(files.current / DATA_FILE, target / DATA_FILE)
        return files.read_progress()


async def _check_rows_and_chunks(database: Path, admin: Admin) -> DrillReport:
    with open_snapshot(database) as txn:
        await trio.to_thread.run_sync(verify_all_rows, txn)
        report, missing = DrillReport(iso_time_in_seconds(last_entry_time_ms(LmdbReader(txn)))), 0
        cursor: bytes | None = b""
        while cursor is not None:
            page = page_of_chunks(LmdbReader(txn), cursor)
            missing += sum(not is_readable(one) for one in await locate_on_own_disks(admin, page.chunks))
            report.chunks, cursor = report.chunks + len(page.chunks), page.cursor
    report.failures += [f"{plural(missing, 'chunk is', 'chunks are')} not on the standby's disks"] * bool(missing)
    return report


def _configure_copy(config: Config, files: ReplicaFiles, progress: Progress, sockets: str) -> Config:
    (base := files.drill / "cluster").joinpath(RUN_NAME).mkdir()
    (base / APPLIED_VARIABLES_FILE).touch()
    objects, operator = (f"127.0.0.1:{port}" for port in free_loopback_ports(2))
    copy = replace(
        config,
        base=str(base),
        member=(replace(config.member[0], listen=f"unix:{sockets}/member.sock", directory="member"),),
        chunkd=tuple(
            replace(one, listen=str(parse_address(one.listen, config.base)), directory=str(config.path(one.directory)))
            for one in config.chunkd
        ),
        api=(ApiConfig(name="drill", object_listen=objects, operator_listen=operator),),
        s3=replace(config.s3, public_listen=""),
    )
    copy = adopt_primary_setup(copy, files, progress)
    private = replace(copy.s3, public_listen="", public_operator=False)
    copy = replace(copy, s3=private, alerts=AlertsConfig(), audit=AuditConfig(), mirror=MirrorConfig(enabled=False))
    write_file(base / FILE_NAME, dump(copy, copy.master_key).encode(), 0o600)
    return load(base / FILE_NAME)


@contextmanager
def _running(config: Config) -> Iterator[S3Client]:
    log = Path(config.base, "log")
    with ExitStack() as stack:
        output, processes = stack.enter_context(log.open("ab")), []
        for node in (config.member[0], config.api[0]):
            process = subprocess.Popen(  # noqa: S603 - runs Trilith's own modules
                role_command(role_of(node), Path(config.base, FILE_NAME), node.name),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                preexec_fn=make_parent_death_hook(),  # noqa: PLW1509 - only calls prctl
            )
            processes.append(stack.enter_context(process))
            stack.callback(process.terminate)
        access = local_root_connection_settings(config, f"http://{config.api[0].object_listen}")

        def is_ready() -> bool:
            with suppress(TrilithError), HttpClient(access, attempts=1) as client:
                client.call("GET", "/minio/health/ready").body()
                return True
            return False

        wait_until(lambda: is_ready() or any(one.poll() is not None for one in processes), TIMEOUT_S, 0.2)
        if not is_ready():
            reason = reason_in_last_log_line(log.read_bytes())
            raise Unavailable("NotReady", f"the promoted copy of the standby does not start: {reason}")
        yield stack.enter_context(S3Client(access))


def _read_and_write(client: S3Client, report: DrillReport) -> None:
    @contextmanager
    def attempt(what: str) -> Iterator[None]:
        try:
            yield
        except TrilithError as error:
            if error.code in _REFUSALS_BY_RULE:
                report.refused += 1
            else:
                report.failures.append(f"{what}: {error.message}")

    key, body = f"trilith-drill-{secrets.token_hex(8)}", secrets.token_bytes(CODED_BYTES_MIN)
    with client.rest_client() as rest:
        for bucket in [one.name for one in list_buckets(rest)]:
            report.buckets += 1
            with attempt(f"{bucket} cannot be listed"):
                for one in islice(list_objects(rest, Name(bucket, "")), READS_PER_BUCKET):
                    with attempt(f"{bucket}/{one.key} cannot be read"):
                        headers = {"Range": f"bytes=0-{READ_BYTES - 1}"} if one.size else {}
                        client.call("GET", s3_path(bucket, one.key), headers=headers).body()
                        report.reads += 1
            with attempt(f"{bucket} accepts no write"):
                client.send_bytes("PUT", s3_path(bucket, key), body, {}).body()
                report.writes += 1
