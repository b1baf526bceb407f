"""Runs one seed of the whole-product simulator: a new cluster, clients, faults, and then the checks.

The message of a violation begins with the name of its check:

    exception         a process raised an unexpected exception
    exit              a node failed although its drives did not
    start             the hosts did not form a cluster
    linearizability   no order of the operations explains the responses, or a response has wrong bytes
    durability        an acknowledged object is missing or wrong
    client            a client of `chaos.combined` observed a violation of its rule
    healing           the status, `trilith check` or the drives show a problem or garbage long after the faults
    status            the status stays `ok` while the drives lack a replica
    loss claim        the status says that a drive or a host may be lost, but the files on the drives show otherwise
    removal           the server removes a drive that should stay
    votes             a member forgot a vote that it had sent
    disaster          a backup, its restore or a recovery failed
    standby           a standby has a state that the primary never had, lacks content or a write, or understates its lag
    progress          the seed does not finish

`chaos.sim.whole.year` and `chaos.sim.whole.two_sites` have scenarios with additional checks.
"""

import pkgutil
import posix
import random
import sys
import tempfile
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

import trio

from chaos.combined.backups import BackupWorkload
from chaos.combined.checks import RECOVERY_TIMEOUT_S
from chaos.combined.coded_objects import ErasureCodingWorkload
from chaos.combined.compressed_objects import CompressionWorkload
from chaos.combined.encrypted_objects import EncryptionWorkload
from chaos.combined.expiring_objects import ExpirationWorkload
from chaos.combined.imported_objects import ImportWorkload
from chaos.combined.locked_objects import ObjectLockWorkload
from chaos.combined.notified_objects import NotificationWorkload
from chaos.combined.replicated_objects import ReplicationWorkload
from chaos.combined.reported_objects import InventoryWorkload
from chaos.combined.rewritten_objects import RewriteWorkload
from chaos.combined.shared_contents import SharedChunksWorkload
from chaos.combined.violation_report import describe_nonlinearizable_keys
from chaos.combined.watched_objects import ChangeFeedWorkload
from chaos.harness.http_client import Connection
from chaos.load.bank import BankWorkload
from chaos.load.dialects import RestDialect, S3Dialect
from chaos.load.load import FULL_MIX, ClientLoad
from chaos.load.recovery_time import WriteTimeline
from chaos.load.verdict import find_violations
from chaos.sim import line_coverage
from chaos.sim.machine import programs
from chaos.sim.machine.scheduler import WORLD
from chaos.sim.simulate_whole import (
    GROWTH,
    HARD_DRIVES,
    ONE_FOLDER,
    OTHER_DRIVES,
    REMOVAL,
    REST,
    TWO_SITES,
    UNEQUAL_DRIVES,
    SeedPlan,
    SeedRequest,
)
from chaos.sim.whole import disasters, product
from chaos.sim.whole.cluster import DRIVE_SIZES_GIB, SIMILAR_SIZES_GIB, Cluster
from chaos.sim.whole.faults import Faults
from chaos.sim.whole.kept_objects import BUCKET, DurableObjectsClient
from chaos.sim.whole.loss_claims import LossClaimChecker
from chaos.sim.whole.standby import StandbySite
from chaos.sim.whole.transcript import Transcript
from chaos.sim.whole.two_sites import TwoSites
from chaos.sim.whole.year import DAY_S, Year
from cluster.process import raise_open_files_limit
lazy from chaos.sim.mutants import search

INTERVAL_S = 0.3
"""The time between two operations of a client."""

FALSE_OK_S = 20.0
"""How long the cluster status may report `ok` although a replica is missing from the drives. This is twice the duration
of the steward's lease."""

HEALED_S_MAX = 120.0
"""How long the cluster may take to heal. It is four times the scrub interval."""

VIRTUAL_S_MAX = 4 * RECOVERY_TIMEOUT_S

_FEATURES_CHECKED_AFTER_DISASTER = ("coded", "encrypted", "locked", "imported")
"""The features that are checked again after a simulated disaster and the recovery from it. Their checks need no
background work, which is paused after a disaster."""

_DRIVES_NEEDED = {"coded": 4, "compressed": 4, "rewritten": 4}

type Step = Callable[[], Awaitable[None]]

_CLIENTS: dict[str, tuple[Any, Callable[[Any], Awaitable[None]]]] = {
    "coded": (ErasureCodingWorkload, ErasureCodingWorkload.store),
    "compressed": (CompressionWorkload, CompressionWorkload.store),
    "rewritten": (RewriteWorkload, RewriteWorkload.store),
    "encrypted": (EncryptionWorkload, EncryptionWorkload.store),
    "expiring": (ExpirationWorkload, ExpirationWorkload.create_bucket_with_rule),
    "locked": (ObjectLockWorkload, ObjectLockWorkload.store),
    "watched": (ChangeFeedWorkload, ChangeFeedWorkload.create_bucket_with_feed),
    "reported": (InventoryWorkload, InventoryWorkload.store),
    "replicated": (ReplicationWorkload, ReplicationWorkload.set_up_replication),
    "imported": (ImportWorkload, ImportWorkload.create_bucket_with_rule),
}


def run_seed_and_exit(request: SeedRequest, folder: Path) -> NoReturn:
    """Run a seed in an empty directory, print its result, and exit the process."""
    transcript = Transcript(request)
    try:
        raise_open_files_limit()
        posix.umask(0o022)
        posix.chdir(folder)
        Path("tmp").mkdir(exist_ok=True)
        tempfile.tempdir = str(folder / "tmp")
        WORLD.random.seed(request.seed)
        random.seed(request.seed)
        sys.excepthook = lambda _kind, error, _trace: transcript.record_exception(error)
        programs.line_callbacks.append(transcript.record_output)
        WORLD.call_later(
            request.seconds + VIRTUAL_S_MAX + 2 * request.days * DAY_S,
            partial(transcript.finish_seed, "progress: the seed did not finish within its limit of virtual time"),
        )
        if request.coverage:
            line_coverage.record_executed_lines(transcript.lines)
        with _plant_mutant(request.mutant):
            if request.scenario:
                _run_scenario(Cluster(request.seed, ONE_FOLDER, transcript), *request.scenario)
            if request.days:
                trio.run(Year(Cluster(request.seed, request.plan().layout, transcript), request.days).run)
                transcript.finish_seed()
            if request.plan().promotion == TWO_SITES:
                cluster = Cluster(request.seed, request.plan().layout, transcript)
                trio.run(TwoSites(cluster, request.plan(), request.seconds).run)
                transcript.finish_seed()
            trio.run(
                _run_plan_with_services,
                Cluster(request.seed, (plan := request.plan()).layout, transcript),
                plan,
                request.seconds,
            )
    except BaseException as error:  # noqa: BLE001 - the forked process must not return to its caller
        transcript.record_exception(error)
    transcript.finish_seed()


def _plant_mutant(mutant: str) -> AbstractContextManager[None]:
    if not mutant:
        return nullcontext()
    return search.mutants_by_name([mutant])[0].patched_into_product()


def _run_scenario(cluster: Cluster, name: str, *arguments: str) -> NoReturn:
    """Call the function `name` in a process on an empty host, with the host's drive as its first argument, and then
    finish the seed."""
    server = cluster.servers[0]
    programs.call_in_process("scenario", server.host, partial(pkgutil.resolve_name(name), server.drives[0], *arguments))
    cluster.transcript.finish_seed()


async def _run_plan_with_services(cluster: Cluster, plan: SeedPlan, seconds: float) -> None:
    async with trio.open_nursery() as services:
        await _execute_plan(cluster, plan, seconds, services)
        services.cancel_scope.cancel()


async def _execute_plan(cluster: Cluster, plan: SeedPlan, seconds: float, services: trio.Nursery) -> None:
    transcript, kept = cluster.transcript, DurableObjectsClient(cluster)
    faults, claims = Faults(cluster, plan.faults, kept), LossClaimChecker(cluster, kept)
    accesses, standby = cluster.accesses(), StandbySite(cluster, kept, plan.promotion)
    dialect, is_large = WORLD.random.choice((S3Dialect, S3Dialect, RestDialect)), "large" in plan.features
    load = ClientLoad(
        *accesses, clients=3, keys=3, seed=cluster.seed, bucket="load", large=is_large, mix=FULL_MIX, dialect=dialect
    )
    transcript.record(str(plan))
    transcript.counts.update(f"seeds with {name}" for name in (plan.layout, *plan.features, *plan.disasters))
    if HARD_DRIVES in plan.faults:
        product.use_hard_drives()
    await _start_cluster(cluster, plan, faults)
    for bucket in (load.bucket, BUCKET):
        response = await Connection(cluster.access(), s3=True).request("PUT", f"/{bucket}")
        assert response.status == 200, response.body
    if plan.layout != ONE_FOLDER or OTHER_DRIVES in plan.disasters:
        await kept.store_large_objects()
    features = {name: await _prepare_feature(cluster, name, services) for name in plan.features if name != "large"}
    clients = [*features.values()]
    clients += [(partial(load.run, INTERVAL_S), load.read_back_all_keys), (partial(kept.run, INTERVAL_S), kept.check)]
    await standby.start(services, seconds)
    async with trio.open_nursery() as nursery:
        for work, _ in clients:
            nursery.start_soon(work)
        if plan.layout != ONE_FOLDER:
            nursery.start_soon(claims.poll)
        if is_large:
            nursery.start_soon(kept.write_object_bursts)
        await trio.sleep(1)
        await trio.to_thread.run_sync(faults.inject, seconds)
        await trio.sleep(1)
        nursery.cancel_scope.cancel()
    transcript.record("all faults have stopped")
    transcript.counts["acknowledged writes"] = load.progress.acknowledged_write_count + len(kept.bodies)
    _check_linearizability(cluster, load)
    await _wait_until_cluster_healed(cluster, kept, faults)
    await standby.wait_for_forced_promotion()
    if {GROWTH, REMOVAL, UNEQUAL_DRIVES}.intersection(plan.faults) and claims.has_promised_to_survive_drive_loss:
        # The cluster status has reported that the cluster survives the loss of any drive, so this empties a drive to
        # test that claim.
        await trio.to_thread.run_sync(faults.emptied)
        await _wait_until_cluster_healed(cluster, kept, faults)
    for _, check in clients:
        await check()
    if REST in plan.faults:
        await trio.to_thread.run_sync(faults.empty_host_while_idle)
        await _wait_until_cluster_healed(cluster, kept, faults)
        await kept.check()
    for name in plan.disasters:
        await kept.store_final_object()
        await trio.to_thread.run_sync(disasters.BY_NAME[name], cluster)
        if name == OTHER_DRIVES:
            await _wait_until_cluster_healed(cluster, kept, faults)
        await kept.check()
        await load.read_back_all_keys()
        for _, check in (features[one] for one in _FEATURES_CHECKED_AFTER_DISASTER if one in features):
            await check()
    _check_linearizability(cluster, load)
    await standby.promote_as_planned()


async def _start_cluster(cluster: Cluster, plan: SeedPlan, faults: Faults) -> None:
    has_ssd = False
    if UNEQUAL_DRIVES in plan.faults:
        sizes = SIMILAR_SIZES_GIB if plan.needs_redundancy else DRIVE_SIZES_GIB
        cluster.make_drives_unequal(cluster.servers[0].drives, sizes)
        has_ssd = not plan.needs_redundancy and WORLD.random.random() < 0.4
        cluster.transcript.counts.update(["seeds with a metadata drive"] * has_ssd)
    cluster.drives_needed = max((_DRIVES_NEEDED.get(name, 1) for name in plan.features), default=1)
    cluster.start(drives=WORLD.random.choice((1, 1, 2, 3)) if GROWTH in plan.faults else None, has_ssd=has_ssd)
    if "cut-first-start" in plan.faults:
        await trio.to_thread.run_sync(faults.cut_first_start)
    await _wait_until_cluster_formed(cluster)
    if await trio.to_thread.run_sync(faults.prepare_drive_copies):
        await _wait_until_cluster_formed(cluster)


async def _prepare_feature(cluster: Cluster, feature: str, services: trio.Nursery) -> tuple[Step, Step]:
    """Create the bucket for a feature, and return its client's workload function and its check function."""
    match feature:
        case "shared":
            return partial((shared := SharedChunksWorkload(cluster)).run, 2 * INTERVAL_S), shared.check
        case "notified":
            notified = NotificationWorkload(cluster.access(), cluster.seed, host=WORLD.process.host.address)
            await notified.set_up_bucket_and_webhook(services, cluster.access(operator=True))
            return partial(notified.write, 0, INTERVAL_S), partial(
                notified.check, RECOVERY_TIMEOUT_S, cluster.record_violation
            )
        case "transfers":
            await (bank := BankWorkload(cluster.accesses(), cluster.seed, WriteTimeline())).create_accounts()
            return partial(bank.run, 2, 2 * INTERVAL_S), partial(_check_bank_workload, cluster, bank)
        case "backed-up":
            drive = cluster.new_drive(cluster.servers[0].host, "backups")
            return partial((backups := BackupWorkload(cluster, drive.folder / "saved")).run, 3), backups.check
        case _:
            kind, prepare = _CLIENTS[feature]
            await prepare(client := kind(cluster))
            return client.run, partial(client.check, RECOVERY_TIMEOUT_S) if feature == "replicated" else client.check


async def _check_bank_workload(cluster: Cluster, bank: BankWorkload) -> None:
    for violation in await bank.check():
        cluster.record_violation(violation)


async def _wait_until_cluster_formed(cluster: Cluster) -> None:
    """Wait until each host runs a member and reports `ok`."""
    until, hosts = WORLD.now + HEALED_S_MAX, len(cluster.servers)
    while True:
        await trio.sleep(1)
        members = (await cluster.status()).get("members", ())
        trouble = "not every host runs a metadata member" if len({one["host"] for one in members}) < hosts else ""
        if not (trouble := await _first_status_problem(cluster) or trouble):
            return
        if WORLD.now > until:
            cluster.transcript.finish_seed(f"start: {trouble}")


async def _first_status_problem(cluster: Cluster) -> str:
    """Describe the first host whose status is not `ok`, or return an empty string if all hosts are `ok`."""
    for number, server in enumerate(cluster.servers):
        if (status := await cluster.status(number))["state"] != "ok":
            return f"{server.host.name} reports {status['state']}: {'; '.join(status['reasons'])}"
    return ""


async def _wait_until_cluster_healed(cluster: Cluster, kept: DurableObjectsClient, faults: Faults) -> None:
    began = honest_at = WORLD.now
    while True:
        complaint = await _first_status_problem(cluster)
        await trio.to_thread.run_sync(faults.follow_recovery_instructions, complaint)
        status = await cluster.status()
        reasons, advice = "; ".join(status["reasons"]), "; ".join(status.get("notes", ()))
        complaint = await trio.to_thread.run_sync(faults.owner.follow_status, reasons, advice) or complaint
        under_replicated, unwanted = kept.find_replica_problems(
            await kept.read_copies() if cluster.has_unequal_drives else 3
        )
        if complaint or not under_replicated:
            honest_at = WORLD.now
        elif WORLD.now > honest_at + FALSE_OK_S:
            cluster.transcript.finish_seed(
                f"status: the cluster has reported ok for {FALSE_OK_S:.0f} s, but {under_replicated}"
            )
        if not (trouble := complaint or under_replicated or unwanted or faults.unreported_fork):
            code, output = await cluster.run_command("check", cluster.directory)
            if not code:
                return
            trouble = f"trilith check: {output.decode()}"
        if WORLD.now > began + HEALED_S_MAX:
            cluster.transcript.finish_seed(f"healing: {trouble}")
        cluster.transcript.record(f"waiting for the cluster to heal: {trouble}")
        await trio.sleep(3 + (WORLD.now - began) / 10)


def _check_linearizability(cluster: Cluster, load: ClientLoad) -> None:
    if violations := find_violations(load):
        for line in describe_nonlinearizable_keys(load.history.operations, (), trio.current_time() - WORLD.now):
            cluster.transcript.record(line)
        cluster.transcript.finish_seed(f"linearizability: {violations[0][:400]}")
