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

from chaos.combined import account, faults, losses
from chaos.combined.backups import Backups
from chaos.combined.checks import RECOVERED_S_MAX, compare_usage, wait_recovered
from chaos.combined.coded_objects import CodedObjects
from chaos.combined.compressed_objects import CompressedObjects
from chaos.combined.encrypted_objects import EncryptedObjects
from chaos.combined.expiring_objects import ExpiringObjects
from chaos.combined.faults import Inject
from chaos.combined.imported_objects import ImportedObjects
from chaos.combined.locked_objects import LockedObjects
from chaos.combined.nodes import change_nodes
from chaos.combined.notified_objects import NotifiedObjects
from chaos.combined.permanent_objects import PermanentObjects
from chaos.combined.replicated_objects import ReplicatedObjects
from chaos.combined.reported_objects import ReportedObjects
from chaos.combined.rewritten_objects import RewrittenObjects
from chaos.combined.shared_contents import SharedContents
from chaos.combined.site import APIS, Site
from chaos.combined.watched_objects import WatchedObjects
from chaos.faults.harness import RunOptions, check_history
from chaos.load import run_log
from chaos.load.bank import ACCOUNTS, Bank
from chaos.load.run_log import Run

KINDS: Mapping[str, tuple[Inject, float]] = {
    "kill": (faults.kill, 3),
    "pause": (faults.pause, 3),
    "partition": (faults.partition, 4),
    "slow": (faults.slow, 4),
    "disk": (faults.disk, 6),
    "rot": (losses.rot, 3),
    "clock": (faults.clock, 4),
    "wipe": (losses.wipe, 10),
    "node": (change_nodes, 5),
}
"""For each kind of fault, the function that injects it and the longest pause in seconds between two such faults."""

NOTIFIED_S = 0.2
"""The pause between two writes that cause a notification."""

BANK_CLIENTS = 2
BANK_INTERVAL_S = 0.25
"""The number of clients that transfer money alongside the other workloads, and the time between two operations of such
a client."""

FIRST_WRITES = 100
FIRST_WRITES_S_MAX = 120.0
"""The number of acknowledged writes to wait for before the first fault, and the timeout for that wait."""

RESUMED_S_MAX = 30.0
"""How long to wait for an acknowledged write after a fault, before injecting the next fault of that kind. The wait is
limited because faults of other kinds may still block writes."""

FAULT_S_MAX = 2500.0
"""The timeout after which a fault counts as stuck. It allows for the slowest fault, which waits for repairs and then
for a disk replacement."""


def unavailable(kind: str) -> str | None:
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
) -> Run:
    """Inject faults of the given kinds into a new cluster in `folder`, and check the cluster afterwards.

    `pauses` multiplies the pauses between faults, for slow machines. After a violation, the history and a report are
    written next to `folder`.
    """
    async with Site.running(folder, ",".join(kinds), **options) as site:
        harness, interval_s = site.harness, site.harness.interval_s
        permanent, shared = PermanentObjects(site), SharedContents(site)
        expiring, locked = ExpiringObjects(site), LockedObjects(site)
        watched, reported = WatchedObjects(site), ReportedObjects(site)
        await reported.store()
        await watched.switch_on()
        encrypted, replicated = EncryptedObjects(site), ReplicatedObjects(site)
        await replicated.set_rule()
        await permanent.store()
        await encrypted.store()
        await expiring.set_rule()
        await locked.store()
        await (imported := ImportedObjects(site)).set_rule()
        large = CodedObjects(site), RewrittenObjects(site), CompressedObjects(site)
        for bucket in large:
            await bucket.store()
        bank, backups = await _open_bank(site), Backups(site, site.directory.parent / "backup")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(site.watch)
            notified = NotifiedObjects(site.roles.access(), harness.run.seed)
            await notified.prepare(nursery, site.roles.access(operator=True))
            async with trio.open_nursery() as loading:
                loading.start_soon(harness.load.run, interval_s)
                loading.start_soon(shared.run, interval_s)
                for client in (expiring, locked, imported, *large):
                    loading.start_soon(client.run)
                loading.start_soon(encrypted.run)
                loading.start_soon(notified.write, 0, max(interval_s, NOTIFIED_S))
                loading.start_soon(watched.run)
                loading.start_soon(reported.run)
                loading.start_soon(replicated.run)
                loading.start_soon(backups.run)
                loading.start_soon(bank.run, BANK_CLIENTS, max(interval_s, BANK_INTERVAL_S))
                began = await _inject(site, kinds, minutes, pauses)
                loading.cancel_scope.cancel()
            harness.say("waiting for the cluster to recover")
            await wait_recovered(site)
            await reported.check()  # comes first, because a running inventory report would change the usage
            await compare_usage(site)
            for objects in (permanent, shared, expiring, locked, imported, *large, encrypted, backups):
                await objects.check()
            await notified.check(RECOVERED_S_MAX, site.violation)
            await watched.check()
            await replicated.check(RECOVERED_S_MAX)
            await _check_bank(site, bank)
            await check_history(harness)
            nursery.cancel_scope.cancel()
        return _conclude(site, folder, began, minutes)


async def run_transfers(folder: Path, minutes: float, pauses: float = 1.0, **options: Unpack[RunOptions]) -> Run:
    """Run the money transfer workload (`chaos.load.bank`) on a new cluster, while injecting kills and partitions.

    The chunk daemons get no faults, so that more faults hit the processes that decide transactions.
    """
    kinds = ("kill", "partition")
    async with Site.running(folder, ",".join(kinds), **options) as site, trio.open_nursery() as nursery:
        harness, found = site.harness, site.harness.run
        nursery.start_soon(site.watch)
        bank, first_term = await _open_bank(site), (await harness.members.leader()).term
        async with trio.open_nursery() as loading:
            loading.start_soon(bank.run, found.clients, harness.interval_s)
            with site.reserved(site.daemons):
                began = await _inject(site, kinds, minutes, pauses)
            loading.cancel_scope.cancel()
        harness.say("waiting for the cluster to recover")
        await wait_recovered(site)
        await _check_bank(site, bank)
        await check_history(harness)
        found.command, found.operations, found.keys = "transfers", len(bank.history), len(ACCOUNTS)
        found.count("terms", (await harness.members.leader()).term - first_term)
        nursery.cancel_scope.cancel()
    return _conclude(site, folder, began, minutes)


async def _open_bank(site: Site) -> Bank:
    accesses = [site.roles.access(api=number) for number in range(APIS)]
    bank = Bank(accesses, site.harness.run.seed, site.harness.load.progress)
    await bank.open()
    return bank


async def _check_bank(site: Site, bank: Bank) -> None:
    """Check the money transfers. After a violation, write their history next to the cluster's folder."""
    for violation in await bank.check():
        site.violation(violation)
    site.harness.run.counts.update(bank.counts)
    if site.harness.load.history.violations:
        (site.roles.folder.parent / account.TRANSFERS_FILE).write_bytes(msgspec.json.encode(bank.history))


async def _inject(site: Site, kinds: Sequence[str], minutes: float, pauses: float) -> float:
    """Wait for the first acknowledged writes, inject faults for `minutes`, and return the time at which the faults
    began."""
    progress = site.harness.load.progress
    with trio.move_on_after(FIRST_WRITES_S_MAX):
        while progress.acknowledged < FIRST_WRITES:
            await progress.acknowledged_since(trio.current_time())
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        for kind in kinds:
            nursery.start_soon(_repeat, site, kind, began + 60 * minutes, pauses)
    return began


def _conclude(site: Site, folder: Path, began: float, minutes: float) -> Run:
    """Add the fault counts and timings to the run's result, write a report if there was a violation, and return the
    result."""
    found = site.harness.run
    found.faults = len(site.faults)
    for fault in site.faults:
        found.count(fault.kind)
    found.sample(run_log.GAP, site.harness.load.progress.gap(began, began + 60 * minutes))
    found.seconds = round(trio.current_time() - began, 1)
    if found.violations or found.lost:
        account.write(folder.parent, site, began)
    return found


async def _repeat(site: Site, kind: str, until: float, pauses: float) -> None:
    """Inject faults of one kind, one after another, until the time `until`."""
    inject, pause_s_max = KINDS[kind]
    rng = Random(f"{site.harness.run.seed} {kind}")
    while True:
        await trio.sleep(rng.uniform(0.2, pause_s_max) * pauses)
        if trio.current_time() > until:
            return
        if site.overdue:
            continue
        with trio.move_on_after(FAULT_S_MAX) as waited:
            await inject(site, rng)
        if waited.cancelled_caught:
            site.violation(f"a fault of the kind {kind} did not finish within {FAULT_S_MAX:.0f} s")
        with trio.move_on_after(RESUMED_S_MAX):
            await site.harness.load.progress.acknowledged_since(trio.current_time())
