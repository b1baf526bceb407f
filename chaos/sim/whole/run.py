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
    votes             a member forgot a vote that it had sent
    disaster          a backup, its restore or a recovery failed
    progress          the seed does not finish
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

from chaos.combined.account import describe_keys
from chaos.combined.backups import Backups
from chaos.combined.checks import RECOVERED_S_MAX
from chaos.combined.coded_objects import CodedObjects
from chaos.combined.compressed_objects import CompressedObjects
from chaos.combined.encrypted_objects import EncryptedObjects
from chaos.combined.expiring_objects import ExpiringObjects
from chaos.combined.imported_objects import ImportedObjects
from chaos.combined.locked_objects import LockedObjects
from chaos.combined.notified_objects import NotifiedObjects
from chaos.combined.replicated_objects import ReplicatedObjects
from chaos.combined.reported_objects import ReportedObjects
from chaos.combined.rewritten_objects import RewrittenObjects
from chaos.combined.shared_contents import SharedContents
from chaos.combined.watched_objects import WatchedObjects
from chaos.harness.http_client import Connection
from chaos.load.bank import Bank
from chaos.load.dialects import S3, Native
from chaos.load.load import FULL_MIX, Load
from chaos.load.recovery_time import Progress
from chaos.load.verdict import find_violations
from chaos.sim import line_coverage
from chaos.sim.machine import programs
from chaos.sim.machine.scheduler import WORLD
from chaos.sim.simulate_whole import GROWTH, ONE_FOLDER, REST, Plan, Request
from chaos.sim.whole import disasters
from chaos.sim.whole.cluster import Cluster
from chaos.sim.whole.faults import Faults
from chaos.sim.whole.kept_objects import BUCKET, KeptObjects
from chaos.sim.whole.transcript import Transcript
from cluster.process import allow_open_files

INTERVAL_S = 0.3
"""The time between two operations of a client."""

FALSE_OK_S = 20.0
"""How long the status may say `ok` while the drives lack a replica (twice the steward's lease)."""

HEALED_S_MAX = 120.0
"""How long the cluster may take to heal. It is four times the scrub interval."""

VIRTUAL_S_MAX = 4 * RECOVERED_S_MAX

_LASTING = ("coded", "encrypted", "locked", "imported")
"""The features that are checked again after a disaster. Their checks need no background work, which is paused after a
disaster."""

type Step = Callable[[], Awaitable[None]]

_CLIENTS: dict[str, tuple[Any, Callable[[Any], Awaitable[None]]]] = {
    "coded": (CodedObjects, CodedObjects.store),
    "compressed": (CompressedObjects, CompressedObjects.store),
    "rewritten": (RewrittenObjects, RewrittenObjects.store),
    "encrypted": (EncryptedObjects, EncryptedObjects.store),
    "expiring": (ExpiringObjects, ExpiringObjects.set_rule),
    "locked": (LockedObjects, LockedObjects.store),
    "watched": (WatchedObjects, WatchedObjects.switch_on),
    "reported": (ReportedObjects, ReportedObjects.store),
    "replicated": (ReplicatedObjects, ReplicatedObjects.set_rule),
    "imported": (ImportedObjects, ImportedObjects.set_rule),
}


def run_and_exit(request: Request, folder: Path) -> NoReturn:
    """Run a seed in an empty directory, print its result, and exit the process."""
    transcript = Transcript(request)
    try:
        allow_open_files()
        posix.umask(0o022)
        posix.chdir(folder)
        posix.mkdir("tmp")
        tempfile.tempdir = str(folder / "tmp")
        WORLD.random.seed(request.seed)
        random.seed(request.seed)
        sys.excepthook = lambda _kind, error, _trace: transcript.note_exception(error)
        programs.on_line.append(transcript.note_output)
        WORLD.after(
            request.seconds + VIRTUAL_S_MAX,
            partial(transcript.end, "progress: the seed did not finish within its limit of virtual time"),
        )
        if request.coverage:
            line_coverage.record_into(transcript.lines)
        with _planted(request.mutant):
            if request.scenario:
                _run_scenario(Cluster(request.seed, ONE_FOLDER, transcript), *request.scenario)
            trio.run(_run, Cluster(request.seed, (plan := request.plan()).layout, transcript), plan, request.seconds)
    except BaseException as error:  # noqa: BLE001 - the forked process must not return to its caller
        transcript.note_exception(error)
    transcript.end()


def _planted(mutant: str) -> AbstractContextManager[None]:
    if not mutant:
        return nullcontext()
    from chaos.sim.mutants import search

    return search.named([mutant])[0].planted()


def _run_scenario(cluster: Cluster, name: str, *arguments: str) -> NoReturn:
    """Call the function `name` in a process on an empty host, with the host's drive as its first argument, and then
    finish the seed."""
    server = cluster.servers[0]
    programs.call_in_process("scenario", server.host, partial(pkgutil.resolve_name(name), server.drives[0], *arguments))
    cluster.transcript.end()


async def _run(cluster: Cluster, plan: Plan, seconds: float) -> None:
    async with trio.open_nursery() as services:
        await _follow_plan(cluster, plan, seconds, services)
        services.cancel_scope.cancel()


async def _follow_plan(cluster: Cluster, plan: Plan, seconds: float, services: trio.Nursery) -> None:
    transcript, kept = cluster.transcript, KeptObjects(cluster)
    faults = Faults(cluster, plan.faults, kept)
    accesses = cluster.accesses()
    dialect, is_large = WORLD.random.choice((S3, S3, Native)), "large" in plan.features
    load = Load(
        *accesses, clients=3, keys=3, seed=cluster.seed, bucket="load", large=is_large, mix=FULL_MIX, dialect=dialect
    )
    transcript.note(str(plan))
    transcript.counts.update(f"seeds with {name}" for name in (plan.layout, *plan.features, *plan.disasters))
    cluster.start(drives=WORLD.random.choice((1, 1, 2, 3)) if GROWTH in plan.faults else None)
    if "cut-first-start" in plan.faults:
        await trio.to_thread.run_sync(faults.cut_first_start)
    await _wait_formed(cluster)
    if await trio.to_thread.run_sync(faults.prepare):
        await _wait_formed(cluster)
    for bucket in (load.bucket, BUCKET):
        response = await Connection(cluster.access(), s3=True).request("PUT", f"/{bucket}")
        assert response.status == 200, response.body
    features = {name: await _prepare(cluster, name, services) for name in plan.features if name != "large"}
    clients = [*features.values()]
    clients += [(partial(load.run, INTERVAL_S), load.read_back), (partial(kept.run, INTERVAL_S), kept.check)]
    async with trio.open_nursery() as nursery:
        for work, _ in clients:
            nursery.start_soon(work)
        if is_large:
            nursery.start_soon(kept.run_bursts)
        await trio.sleep(1)
        await trio.to_thread.run_sync(faults.inject, seconds)
        await trio.sleep(1)
        nursery.cancel_scope.cancel()
    transcript.note("all faults have stopped")
    transcript.counts["acknowledged writes"] = load.progress.acknowledged + len(kept.bodies)
    _check_history(cluster, load)
    await _wait_healed(cluster, kept, faults)
    if GROWTH in plan.faults:
        # The status has reported that the cluster survives the loss of any drive.
        await trio.to_thread.run_sync(faults.emptied)
        await _wait_healed(cluster, kept, faults)
    for _, check in clients:
        await check()
    if REST in plan.faults:
        await trio.to_thread.run_sync(faults.emptied_at_rest)
        await _wait_healed(cluster, kept, faults)
        await kept.check()
    for name in plan.disasters:
        await kept.store_last()
        await trio.to_thread.run_sync(getattr(disasters, name), cluster)
        await kept.check()
        await load.read_back()
        for _, check in (features[one] for one in _LASTING if one in features):
            await check()
    _check_history(cluster, load)


async def _prepare(cluster: Cluster, feature: str, services: trio.Nursery) -> tuple[Step, Step]:
    """Create the bucket for a feature, and return its client's workload function and its check function."""
    match feature:
        case "shared":
            return partial((shared := SharedContents(cluster)).run, 2 * INTERVAL_S), shared.check
        case "notified":
            notified = NotifiedObjects(cluster.access(), cluster.seed, host=WORLD.process.host.address)
            await notified.prepare(services, cluster.access(operator=True))
            return partial(notified.write, 0, INTERVAL_S), partial(notified.check, RECOVERED_S_MAX, cluster.violation)
        case "transfers":
            await (bank := Bank(cluster.accesses(), cluster.seed, Progress())).open()
            return partial(bank.run, 2, 2 * INTERVAL_S), partial(_check_bank, cluster, bank)
        case "backed-up":
            drive = cluster.new_drive(cluster.servers[0].host, "backups")
            return partial((backups := Backups(cluster, drive.folder / "saved")).run, 3), backups.check
        case _:
            kind, prepare = _CLIENTS[feature]
            await prepare(client := kind(cluster))
            return client.run, partial(client.check, RECOVERED_S_MAX) if feature == "replicated" else client.check


async def _check_bank(cluster: Cluster, bank: Bank) -> None:
    for violation in await bank.check():
        cluster.violation(violation)


async def _wait_formed(cluster: Cluster) -> None:
    """Wait until each host runs a member and reports `ok`."""
    until, hosts = WORLD.now + HEALED_S_MAX, len(cluster.servers)
    while True:
        await trio.sleep(1)
        members = (await cluster.status()).get("members", ())
        trouble = "not every host runs a metadata member" if len({one["host"] for one in members}) < hosts else ""
        if not (trouble := await _complaint(cluster) or trouble):
            return
        if WORLD.now > until:
            cluster.transcript.end(f"start: {trouble}")


async def _complaint(cluster: Cluster) -> str:
    """Describe the first host whose status is not `ok`, or return an empty string if all hosts are `ok`."""
    for number, server in enumerate(cluster.servers):
        if (status := await cluster.status(number))["state"] != "ok":
            return f"{server.host.name} reports {status['state']}: {'; '.join(status['reasons'])}"
    return ""


async def _wait_healed(cluster: Cluster, kept: KeptObjects, faults: Faults) -> None:
    began = honest_at = WORLD.now
    while True:
        complaint = await _complaint(cluster)
        await trio.to_thread.run_sync(faults.follow_advice, complaint)
        short, unwanted = kept.look_at_drives()
        if complaint or not short:
            honest_at = WORLD.now
        elif WORLD.now > honest_at + FALSE_OK_S:
            cluster.transcript.end(f"status: the cluster has reported ok for {FALSE_OK_S:.0f} s, but {short}")
        if not (trouble := complaint or short or unwanted or faults.unnamed_fork):
            code, output = await cluster.run_command("check", cluster.directory)
            if not code:
                return
            trouble = f"trilith check: {output.decode()}"
        if WORLD.now > began + HEALED_S_MAX:
            cluster.transcript.end(f"healing: {trouble}")
        cluster.transcript.note(f"waiting for the cluster to heal: {trouble}")
        await trio.sleep(3 + (WORLD.now - began) / 10)


def _check_history(cluster: Cluster, load: Load) -> None:
    if violations := find_violations(load):
        for line in describe_keys(load.history.operations, (), trio.current_time() - WORLD.now):
            cluster.transcript.note(line)
        cluster.transcript.end(f"linearizability: {violations[0][:400]}")
