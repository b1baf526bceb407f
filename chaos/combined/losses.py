"""Faults that destroy replicas: corrupt files, and emptied disks. The last good replica of a chunk is never destroyed.

So only one of these faults begins at a time, after a check that another disk has a good replica of each chunk that it
may destroy. Only referenced chunks are corrupted: an upload that is not complete relies on exactly the replicas that it
has.
"""

import shutil
from collections.abc import Callable, Mapping
from pathlib import Path
from random import Random

import trio

from api.admin.action import Admin
from api.admin.check.consistency import check_consistency
from api.data.chunk_rows import read_named
from api.steward.repair.located import Located
from api.steward.repair.replicas import find_replicas
from chaos.combined.site import Site, poll
from chunkd.protocol.chunk_format import DATA_OFFSET
from chunkd.store.layout import Layout, parse_chunk, read_format
from cluster.errors import TrilithError
from metaraft.protocol.calls import MetaCalls

CORRUPT_MAX = 3
"""Replicas that are corrupted at once."""

REPAIRED_S_MAX = 60.0
"""How long to wait for repairs before a disk is emptied; after that the fault is left out."""

NOTICED_S_MAX = 30.0
"""How long a daemon may take to end after its disk was emptied."""

REPLACED_S_MAX = 200.0
"""How long the replacement of a disk may take, to the end of its last attempt. One starts four programs, and takes up
to 100 s on an overloaded machine (measured)."""

_DEADLINE_S = 10.0

_HEADER_BYTES = 60
"""Magic number, lengths, and the hash of the first block (`chunkd.protocol.chunk_format`)."""

_HEADER_SHARE = 0.1


async def rot(site: Site, rng: Random) -> None:
    """Flip a bit of some replicas on one disk, truncate them, or fill a part with zeros."""
    names = site.idle(site.daemons)
    how = rng.choice(list(CORRUPTIONS))
    if not names:
        return
    name = rng.choice(names)
    async with site.disk_lock:
        try:
            paths = await _expendable_replicas(site, name, rng)
        except TrilithError:
            return
        with site.fault("rot", f"{len(paths)} replicas of {name}: {how}", []):
            for path in paths:
                try:
                    inode = path.stat().st_ino
                    path.chmod(0o600)
                    CORRUPTIONS[how](path, rng)
                except FileNotFoundError:  # deleted, or in quarantine
                    continue
                site.damaged.add((path, inode))


async def _expendable_replicas(site: Site, name: str, rng: Random) -> list[Path]:
    """Some replicas and fragments on a disk, of referenced chunks that other disks can serve. Raises TrilithError."""
    folder = site.folder(name)
    disk_id = bytes.fromhex(read_format(folder).disk_id)
    files = sorted(folder.glob("space-1/??/*"))
    files = rng.sample(files, min(len(files), 4 * CORRUPT_MAX))
    paths = {chunk_id: path for path in files if (chunk_id := parse_chunk(path.name)) is not None}
    deadline = trio.current_time() + _DEADLINE_S
    chunks = await read_named(MetaCalls(site.meta, until=deadline), tuple(paths))
    ids = [file.chunk_id for chunk in chunks for file in chunk.files]
    others = await find_replicas({node: ids for node in site.nodes.up() if node.disk_id != disk_id}, deadline)
    unrepaired = {path.name for path in site.unrepaired()}  # on any disk
    expendable: dict[bytes, bool] = {}
    for chunk in chunks:
        is_safe = Located.of(chunk, others).confirmed().state != "lost"
        is_safe &= unrepaired.isdisjoint(file.chunk_id.hex() for file in chunk.files)
        expendable |= {file.chunk_id: is_safe for file in chunk.files if disk_id in file.holders}
    return [path for chunk_id, path in paths.items() if expendable.get(chunk_id)][:CORRUPT_MAX]


def _used(path: Path, rng: Random) -> int:
    """A position in the data of a chunk file, or in the first fields of its header: the rest of the header may be
    unused, and nothing would notice a change there."""
    if rng.random() < _HEADER_SHARE:
        return rng.randrange(_HEADER_BYTES)
    return rng.randrange(DATA_OFFSET, path.stat().st_size)


def _flip(path: Path, rng: Random) -> None:
    with path.open("r+b") as file:
        at = _used(path, rng)
        file.seek(at)
        byte = file.read(1)[0]
        file.seek(at)
        file.write(bytes([byte ^ 1 << rng.randrange(8)]))


def _truncate(path: Path, rng: Random) -> None:
    with path.open("r+b") as file:
        file.truncate(rng.randrange(path.stat().st_size))


def _zero(path: Path, rng: Random) -> None:
    with path.open("r+b") as file:
        file.seek(_used(path, rng))
        file.write(bytes(4096))


CORRUPTIONS: Mapping[str, Callable[[Path, Random], None]] = {
    "a flipped bit": _flip,
    "truncated": _truncate,
    "zeros": _zero,
}
"""How a file is corrupted."""


async def wipe(site: Site, rng: Random) -> None:
    """Empty the folder of a chunk daemon, and take it into use as a new disk."""
    names = site.idle(site.daemons)
    is_killed = rng.random() < 0.5
    if not names or not site.wipes_left:
        return
    name = rng.choice(names)
    async with site.disk_lock:
        with site.reserved(site.daemons):  # repairs need them
            is_expendable = await _is_expendable(site, name)
        if not is_expendable or name not in site.victims():
            return
        site.wipes_left -= 1
        with site.fault("wipe", name, [name]):
            process = site.roles.processes[name]
            if is_killed:
                process.kill()
                await trio.to_thread.run_sync(process.wait)
            folder = site.folder(name)
            old = folder.with_name(f"{name}.old")
            folder.rename(old)
            folder.mkdir(mode=0o700)
            await trio.to_thread.run_sync(shutil.rmtree, old)
            if not await poll(lambda: process.poll() is not None, NOTICED_S_MAX):
                site.violation(f"{name} still runs {NOTICED_S_MAX:.0f} s after its disk was emptied")
                process.kill()
            await _replace(site, name)


async def _is_expendable(site: Site, name: str) -> bool:
    """Wait until each chunk on a disk has a good replica on another one. False: that takes too long."""
    with trio.move_on_after(REPAIRED_S_MAX):
        while True:
            try:
                if not site.unrepaired() and await _is_elsewhere(site, name):
                    return True
            except TrilithError:
                pass  # the metadata has a fault, too
            await trio.sleep(1)
    return False


async def _is_elsewhere(site: Site, name: str) -> bool:
    disk_id = bytes.fromhex(read_format(site.folder(name)).disk_id)
    return not (await check_consistency(Admin(site.roles.config, site.meta, site.nodes), without=disk_id)).missing


async def _replace(site: Site, name: str) -> None:
    """Run `trilith disk replace`, and start the daemon when its disk is prepared."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_start_prepared, site, name)
        # DiskInUse: an earlier attempt has failed after its commit
        if not await site.repeat_node_command("replace", name, within_s=REPLACED_S_MAX, done_if=b"DiskInUse"):
            nursery.cancel_scope.cancel()


async def _start_prepared(site: Site, name: str) -> None:
    format_file = Layout(site.folder(name)).format
    while not format_file.exists():  # noqa: ASYNC110 - another process writes it
        await trio.sleep(0.05)
    await site.restart(name)
