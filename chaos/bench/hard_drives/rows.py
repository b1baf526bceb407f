"""The rows of `trilith chaos measure hard-drives`. `put64k_c16` means PUTs of 64 KiB by 16 clients."""

import hashlib
import re
import secrets
import tempfile
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from urllib.parse import quote

import trio

from chaos.bench.comparison import PART_BYTES
from chaos.bench.hard_drives.rig import Action, Cost, Outcome, Rig, Setup, running_rig
from chaos.bench.throughput import (
    StreamedContent,
    fetch_and_discard_object,
    measure_duration_s,
    send_expecting_success,
    upload_in_parts,
)
from chaos.harness.http_client import Connection
from cluster.errors import Unavailable
from cluster.limits import KIB, MIB

LISTED_KEYS = 1000

_COLD_KEYS_MAX = 150
"""A row uses only so many keys of a stock, because more requests would find their metadata in the cache."""

_WRITTEN_BYTES_MAX = 400 * MIB
"""The limit for one row, because the drives keep their content in memory."""

_FILL_S = 6 * 3600
_NEXT_TOKEN = re.compile(rb"<NextContinuationToken>([^<]+)<")


@dataclass(frozen=True, order=True)
class Stock:
    """Objects that are stored before the first row. A `count` of 0 stands for `Setup.keys`."""

    prefix: str
    size: int
    count: int = 0

    def keys(self, setup: Setup) -> list[str]:
        """Return the keys in the order of their upload. They are hashes in 256 folders, as backup programs use."""
        names = (hashlib.sha256(b"%d" % number).hexdigest()[:40] for number in range(self.count or setup.keys))
        return [f"{self.prefix}/{name[:2]}/{name}" for name in names]


@dataclass(frozen=True)
class Row:
    """One measurement, with the objects and the number of drives that it needs."""

    measure: Callable[[Rig], Awaitable[Cost]]
    stock: Stock | None = None
    drives_min: int = 1


async def measure_rows(
    program: Sequence[str], folder: Path, setup: Setup, names: Sequence[str], on_row: Callable[[str, Cost], None]
) -> None:
    """Start a store on new drives below `folder`, and call `on_row` with the result of each named row.

    Raises Refused if the drives cannot be created, and Unavailable if the store cannot be started or filled.
    """
    with tempfile.TemporaryDirectory(dir=folder) as data:
        async with running_rig(program, Path(data), setup) as rig:
            for stock in sorted({stock for name in names if (stock := ROWS[name].stock)}):
                await fill(rig, stock)
            for name in names:
                on_row(name, await ROWS[name].measure(rig))


async def fill(rig: Rig, stock: Stock) -> None:
    """Store the objects of `stock` at full speed. Raises Unavailable if a request fails."""
    keys, clients = stock.keys(rig.setup), max(1, min(16, 4 * MIB // stock.size))
    with rig.without_delays():
        outcome = await rig.repeat(partial(_put, rig, stock.size), keys, clients, _FILL_S)
    if outcome.operations < len(keys):
        reason = outcome.errors[0] if outcome.errors else "it took too long"
        raise Unavailable("BenchmarkFailed", f"filling the store failed: {reason}")


async def _put(rig: Rig, size: int, connection: Connection, key: str) -> None:
    if size > 2 * PART_BYTES:
        await upload_in_parts(connection, rig.target.path(key), size, PART_BYTES)
    else:
        await send_expecting_success(connection, "PUT", rig.target.path(key), StreamedContent(size))


async def _read(rig: Rig, method: str, size: int, connection: Connection, key: str) -> None:
    await fetch_and_discard_object(connection, method, rig.target.path(key), size)


async def _measure_puts(size: int, clients: int, rig: Rig, seconds: float = 0) -> Cost:
    keys = (f"new/{secrets.token_hex(20)}" for _ in range(_WRITTEN_BYTES_MAX // size))
    return await rig.measure(partial(_put, rig, size), keys, clients, seconds)


def _scattered_keys(rig: Rig, stock: Stock) -> list[str]:
    """Return a sample of the keys, in an order that is unrelated to the order of keys and of uploads."""
    return sorted(stock.keys(rig.setup), key=lambda key: key[::-1])[:_COLD_KEYS_MAX]


def _put_row(size: int, clients: int) -> Row:
    return Row(partial(_measure_puts, size, clients))


def _cold_read_row(method: str, stock: Stock, clients: int) -> Row:
    async def measure(rig: Rig) -> Cost:
        rig.evict_caches()
        return await rig.measure(partial(_read, rig, method, stock.size), _scattered_keys(rig, stock), clients)

    return Row(measure, stock)


async def _measure_cold_puts(rig: Rig) -> Cost:
    rig.evict_caches()
    return await rig.measure(partial(_put, rig, 64 * KIB), [f"{key}.new" for key in _scattered_keys(rig, _MANY)], 16)


async def _measure_deletes(rig: Rig) -> Cost:
    async def delete(connection: Connection, key: str) -> None:
        await send_expecting_success(connection, "DELETE", rig.target.path(key))

    rig.evict_caches()
    return await rig.measure(delete, _scattered_keys(rig, _MANY), 16)


async def _measure_listings(rig: Rig) -> Cost:
    continuation = ""

    async def list_next_keys(connection: Connection, left: int) -> None:
        nonlocal continuation
        while left:  # a store may end a page early
            path = f"/{rig.target.bucket}?{continuation}list-type=2&max-keys={left}&prefix={_MANY.prefix}%2F"
            page = (await send_expecting_success(connection, "GET", path)).body
            left -= page.count(b"<Key>")
            if token := _NEXT_TOKEN.search(page):
                continuation = f"continuation-token={quote(token[1], safe='')}&"
            elif left:
                raise RuntimeError(f"the listing ended {left} keys early")

    rig.evict_caches()
    return await rig.measure(list_next_keys, [LISTED_KEYS] * ((rig.setup.keys - _COLD_KEYS_MAX) // LISTED_KEYS))


async def _measure_start(rig: Rig) -> Cost:
    rig.stop_and_remount()
    before = rig.work()
    took_s = await measure_duration_s(rig.start())
    return Cost(Outcome(1, took_s, took_s), rig.work() - before)


async def _measure_stall(first_s: float, stagger_s: float, rig: Rig) -> Cost:
    """Measure four writing clients while all drives wake up, each `stagger_s` later than the previous drive."""
    stalls_s = [first_s + number * stagger_s for number in range(len(rig.drives))]
    for drive, stall_s in zip(rig.drives, stalls_s, strict=True):
        drive.stall(stall_s)
    return await _measure_puts(64 * KIB, 4, rig, max(stalls_s) + 3)


async def _measure_stall_of_one_drive(rig: Rig) -> Cost:
    """Measure HEADs while the last drive stalls for 20 s under PUTs and first GETs, whose errors also count."""
    stock, stall_s = Stock("unread", MIB, 40), 20
    keys, errors = stock.keys(rig.setup), list[str]()

    async def disturb(action: Action[str], keys: list[str], delay_s: float) -> None:
        await trio.sleep(delay_s)
        errors.extend((await rig.repeat(action, keys, 1, stall_s, pause_s=0.5)).errors)

    with rig.without_delays():  # one client, because concurrent uploads bypass the page cache
        errors += (await rig.repeat(partial(_put, rig, MIB), keys, 1, _FILL_S)).errors
    before = rig.work()
    rig.drives[-1].stall(stall_s)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(disturb, partial(_put, rig, MIB), [f"{key}.new" for key in keys], 0)
        nursery.start_soon(disturb, partial(_read, rig, "GET", MIB), keys, 0.5)
        outcome = await rig.repeat(partial(_read, rig, "HEAD", MIB), keys * 5, 1, stall_s, pause_s=0.1)
    outcome.errors += errors
    return Cost(outcome, rig.work() - before)


_MANY = Stock("many", 5 * KIB)
_4K, _64K, _1M = Stock("4k", 4 * KIB, 1500), Stock("64k", 64 * KIB, 1500), Stock("1M", MIB, 200)
_16M, _64M = Stock("16M", 16 * MIB, 12), Stock("64M", 64 * MIB, 6)

ROWS = {
    "put4k_c1": _put_row(4 * KIB, 1),
    "put4k_c16": _put_row(4 * KIB, 16),
    "put64k_c1": _put_row(64 * KIB, 1),
    "put64k_c16": _put_row(64 * KIB, 16),
    "put1M_c1": _put_row(MIB, 1),
    "put1M_c16": _put_row(MIB, 16),
    "put16M_c1": _put_row(16 * MIB, 1),
    "put16M_c4": _put_row(16 * MIB, 4),
    "parts64M_c4": _put_row(64 * MIB, 4),
    "get4k_c16": _cold_read_row("GET", _4K, 16),
    "get64k_c1": _cold_read_row("GET", _64K, 1),
    "get64k_c16": _cold_read_row("GET", _64K, 16),
    "get1M_c1": _cold_read_row("GET", _1M, 1),
    "get1M_c16": _cold_read_row("GET", _1M, 16),
    "get16M_c1": _cold_read_row("GET", _16M, 1),
    "get64M_c1": _cold_read_row("GET", _64M, 1),
    "get64M_c6": _cold_read_row("GET", _64M, 6),
    "head_c16": _cold_read_row("HEAD", _MANY, 16),
    "coldput64k_c16": Row(_measure_cold_puts, _MANY),
    "delete_c16": Row(_measure_deletes, _MANY),
    "list1000_c1": Row(_measure_listings, _MANY),
    "start": Row(_measure_start, _MANY),
    "stall_one": Row(_measure_stall_of_one_drive, drives_min=4),
    "stall15": Row(partial(_measure_stall, 15, 0)),
    "stall30": Row(partial(_measure_stall, 30, 0)),
    "staggered": Row(partial(_measure_stall, 8, 8), drives_min=4),
}
"""All rows, in the order in which they run. Rows after which a store keeps its drives busy come last."""
