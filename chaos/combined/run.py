"""Injects all kinds of faults at the same time under load, and then checks every guarantee that clients and operators
rely on.

Each kind of fault has its own random generator, so the seed determines the choices, but not their timing.
"""

import shutil
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from random import Random
from typing import Unpack

import msgspec
import trio

from chaos.combined import faults, replica_faults, violation_report
from chaos.combined.backups import BackupWorkload
from chaos.combined.checks import RECOVERY_TIMEOUT_S, check_usage_matches_listing, wait_for_cluster_recovery
from chaos.combined.coded_objects import ErasureCodingWorkload
from chaos.combined.compressed_objects import CompressionWorkload
from chaos.combined.encrypted_objects import EncryptionWorkload
from chaos.combined.expiring_objects import ExpirationWorkload
from chaos.combined.faults import InjectFault
from chaos.combined.imported_objects import ImportWorkload
from chaos.combined.locked_objects import ObjectLockWorkload
from chaos.combined.nodes import add_or_remove_daemon
from chaos.combined.notified_objects import NotificationWorkload
from chaos.combined.permanent_objects import PermanentObjects
from chaos.combined.replicated_objects import ReplicationWorkload
from chaos.combined.reported_objects import InventoryWorkload
from chaos.combined.rewritten_objects import RewriteWorkload
from chaos.combined.shared_contents import SharedChunksWorkload
from chaos.combined.site import APIS, ClusterUnderTest
from chaos.combined.watched_objects import ChangeFeedWorkload
from chaos.faults.harness import RunOptions, check_history
from chaos.load import run_log
from chaos.load.bank import ACCOUNTS, BankWorkload
from chaos.load.run_log import RunResult

FAULT_KINDS: Mapping[str, tuple[InjectFault, float]] = {
    "kill": (faults.inject_kill, 3),
    "pause": (faults.inject_pause, 3),
    "partition": (faults.inject_partition, 4),
    "slow": (faults.inject_slow_links, 4),
    "disk": (faults.inject_disk_error, 6),
    "rot": (replica_faults.inject_bit_rot, 3),
    "clock": (faults.inject_clock_jump, 4),
    "wipe": (replica_faults.inject_disk_wipe, 10),
    "node": (add_or_remove_daemon, 5),
}
"""For each kind of fault, the function that injects it and the longest pause in seconds between two such faults."""

NOTIFIED_WRITE_INTERVAL_S = 0.2
"""The pause between two writes that cause a notification."""

BANK_CLIENTS = 2
"""The number of clients that transfer money alongside the other workloads."""

BANK_INTERVAL_S = 0.25
"""The time between two operations of a client of the money transfer workload, when it runs alongside the other
workloads."""

FIRST_WRITES = 100
"""The number of acknowledged writes to wait for before the first fault."""

FIRST_WRITES_S_MAX = 120.0
"""The timeout for waiting until the clients' first writes are acknowledged. The first fault is injected after this
wait."""

WRITE_RESUME_TIMEOUT_S = 30.0
"""How long to wait for an acknowledged write after a fault, before injecting the next fault of the same kind. The wait
is limited because faults of other kinds may still block writes."""

FAULT_TIMEOUT_S = 2500.0
"""The timeout after which a fault counts as stuck. It allows for the slowest fault, which waits for repairs and then
for a disk replacement."""


def fault_unavailable_reason(kind: str) -> str | None:
    """Return the reason why this machine cannot inject faults of this kind, or None if it can."""
    if kind != "disk":
        return None
    if shutil.which("strace") is None:
        return "it needs strace: apt-get install strace"
    # Runs a fixed command line, with strace from the PATH.
    done = subprocess.run(["strace", "-o", "/dev/null", "true"], capture_output=True, check=False)  # noqa: S607
    return None if done.returncode == 0 else f"strace does not work on this machine: {done.stderr.decode()}"


async def run(
    folder: Path, kinds: Sequence[str], minutes: float, pauses: float = 1.0, **options: Unpack[RunOptions]
) -> RunResult:
    """Inject faults of the given kinds into a new cluster in `folder`, and check the cluster afterwards.

    `pauses` multiplies the pauses between faults, for slow machines. After a violation, the history and a report are
    written next to `folder`.
    """
    async with ClusterUnderTest.running(folder, ",".join(kinds), **options) as site:
        harness, interval_s = site.harness, site.harness.interval_s
        permanent, shared = PermanentObjects(site), SharedChunksWorkload(site)
        expiring, locked = ExpirationWorkload(site), ObjectLockWorkload(site)
        watched, reported = ChangeFeedWorkload(site), InventoryWorkload(site)
        await reported.store()
        await watched.create_bucket_with_feed()
        encrypted, replicated = EncryptionWorkload(site), ReplicationWorkload(site)
        await replicated.set_up_replication()
        await permanent.store()
        await encrypted.store()
        await expiring.create_bucket_with_rule()
        await locked.store()
        await (imported := ImportWorkload(site)).create_bucket_with_rule()
        large = ErasureCodingWorkload(site), RewriteWorkload(site), CompressionWorkload(site)
        for bucket in large:
            await bucket.store()
        bank, backups = await _create_bank_workload(site), BackupWorkload(site, site.directory.parent / "backup")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(site.restart_crashed_processes)
            notified = NotificationWorkload(site.roles.access(), harness.run.seed)
            await notified.set_up_bucket_and_webhook(nursery, site.roles.access(operator=True))
            async with trio.open_nursery() as loading:
                loading.start_soon(harness.load.run, interval_s)
                loading.start_soon(shared.run, interval_s)
                for client in (expiring, locked, imported, *large):
                    loading.start_soon(client.run)
                loading.start_soon(encrypted.run)
                loading.start_soon(notified.write, 0, max(interval_s, NOTIFIED_WRITE_INTERVAL_S))
                loading.start_soon(watched.run)
                loading.start_soon(reported.run)
                loading.start_soon(replicated.run)
                loading.start_soon(backups.run)
                loading.start_soon(bank.run, BANK_CLIENTS, max(interval_s, BANK_INTERVAL_S))
                began = await _inject_faults(site, kinds, minutes, pauses)
                loading.cancel_scope.cancel()
            harness.say("waiting for the cluster to recover")
            await wait_for_cluster_recovery(site)
            # Runs before the other checks, because an inventory report in progress would change the bucket's usage
            # counters.
            await reported.check()
            await check_usage_matches_listing(site)
            for objects in (permanent, shared, expiring, locked, imported, *large, encrypted, backups):
                await objects.check()
            await notified.check(RECOVERY_TIMEOUT_S, site.record_violation)
            await watched.check()
            await replicated.check(RECOVERY_TIMEOUT_S)
            await _check_bank_workload(site, bank)
            await check_history(harness)
            nursery.cancel_scope.cancel()
        return _finish_run(site, folder, began, minutes)


async def run_money_transfers(
    folder: Path, minutes: float, pauses: float = 1.0, **options: Unpack[RunOptions]
) -> RunResult:
    """Run the money transfer workload (`chaos.load.bank`) on a new cluster, while injecting kills and partitions.

    The chunk daemons get no faults, so that more faults hit the processes that decide transactions.
    """
    kinds = ("kill", "partition")
    async with ClusterUnderTest.running(folder, ",".join(kinds), **options) as site, trio.open_nursery() as nursery:
        harness, found = site.harness, site.harness.run
        nursery.start_soon(site.restart_crashed_processes)
        bank, first_term = await _create_bank_workload(site), (await harness.members.wait_for_leader()).term
        async with trio.open_nursery() as loading:
            loading.start_soon(bank.run, found.clients, harness.interval_s)
            with site.shielding_from_faults(site.daemon_names):
                began = await _inject_faults(site, kinds, minutes, pauses)
            loading.cancel_scope.cancel()
        harness.say("waiting for the cluster to recover")
        await wait_for_cluster_recovery(site)
        await _check_bank_workload(site, bank)
        await check_history(harness)
        found.command, found.operations, found.keys = "transfers", len(bank.history), len(ACCOUNTS)
        found.increment_count("terms", (await harness.members.wait_for_leader()).term - first_term)
        nursery.cancel_scope.cancel()
    return _finish_run(site, folder, began, minutes)


async def _create_bank_workload(site: ClusterUnderTest) -> BankWorkload:
    accesses = [site.roles.access(api=number) for number in range(APIS)]
    bank = BankWorkload(accesses, site.harness.run.seed, site.harness.load.progress)
    await bank.create_accounts()
    return bank


async def _check_bank_workload(site: ClusterUnderTest, bank: BankWorkload) -> None:
    """Check the money transfers. After a violation, write their history next to the cluster's folder."""
    for violation in await bank.check():
        site.record_violation(violation)
    site.harness.run.counts.update(bank.counts)
    if site.harness.load.history.violations:
        (site.roles.folder.parent / violation_report.TRANSFERS_FILE).write_bytes(msgspec.json.encode(bank.history))


async def _inject_faults(site: ClusterUnderTest, kinds: Sequence[str], minutes: float, pauses: float) -> float:
    """Wait for the first acknowledged writes, inject faults for `minutes`, and return the time at which the faults
    began."""
    progress = site.harness.load.progress
    with trio.move_on_after(FIRST_WRITES_S_MAX):
        while progress.acknowledged_write_count < FIRST_WRITES:
            await progress.wait_for_write_begun_after(trio.current_time())
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        for kind in kinds:
            nursery.start_soon(_inject_faults_of_kind, site, kind, began + 60 * minutes, pauses)
    return began


def _finish_run(site: ClusterUnderTest, folder: Path, began: float, minutes: float) -> RunResult:
    """Add the fault counts and timings to the run's result, write a report if there was a violation, and return the
    result."""
    found = site.harness.run
    found.faults = len(site.faults)
    for fault in site.faults:
        found.increment_count(fault.kind)
    found.add_sample(
        run_log.GAP_SAMPLE, site.harness.load.progress.longest_gap_between_writes_s(began, began + 60 * minutes)
    )
    found.seconds = round(trio.current_time() - began, 1)
    if found.violations or found.lost:
        violation_report.write_violation_report(folder.parent, site, began)
    return found


async def _inject_faults_of_kind(site: ClusterUnderTest, kind: str, until: float, pauses: float) -> None:
    """Inject faults of one kind, one after another, until the time `until`."""
    inject, pause_s_max = FAULT_KINDS[kind]
    rng = Random(f"{site.harness.run.seed} {kind}")
    while True:
        await trio.sleep(rng.uniform(0.2, pause_s_max) * pauses)
        if trio.current_time() > until:
            return
        if site.overdue_commands:
            continue
        with trio.move_on_after(FAULT_TIMEOUT_S) as waited:
            await inject(site, rng)
        if waited.cancelled_caught:
            site.record_violation(f"a fault of the kind {kind} did not finish within {FAULT_TIMEOUT_S:.0f} s")
        with trio.move_on_after(WRITE_RESUME_TIMEOUT_S):
            await site.harness.load.progress.wait_for_write_begun_after(trio.current_time())
