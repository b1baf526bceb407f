"""Databases that are larger than the memory of their cgroup. `pytest -s` shows the measurements."""

import itertools
import os
import shutil
from collections import defaultdict
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import msgspec
import pytest
import trio

from chaos.bench.large_database import write_member_files
from chaos.bench.throughput import connected_to_members
from chaos.harness.http_client import Connection
from chaos.harness.processes import ClusterProcesses
from cluster.config import MirrorConfig
from cluster.limits import GIB, MIB, Timings
from cluster.local.create import ClusterOptions
from metaraft.protocol.model import Inline, Parts, Version
from metaraft.protocol.queries.objects import GetObject
from metaraft.rows.encoding import encode_row
from metaraft.rows.lmdb import DATA_FILE, LmdbReader, LmdbRows, open_environment, used_tree_page_bytes
from metaraft.rows.schema import APPLIED_KEY, version_key, versions_prefix
from metaraft.server import membership_sync
from metaraft.storage import database
from metaraft.storage.inspect import read_applied_index_row, set_hash_to_bytes
from metaraft.storage.member_folder import store_directory
from metaraft.storage.page_tracker import save_checksums_of_copy
from tests.polling import TIMEOUT_S

CGROUPS = Path("/sys/fs/cgroup")
CONTENT = bytes(500)
NO_MIRROR = MirrorConfig(enabled=False)  # its first copy would read the whole database
NEEDS_CGROUPS = pytest.mark.skipif(not os.access(CGROUPS / "blkio", os.W_OK), reason="needs root and cgroups v1")

pytestmark = pytest.mark.probe


@pytest.fixture
def tmp_path():
    """A folder on a drive. The usual temporary folders are in memory."""
    with TemporaryDirectory(dir="/var/tmp") as name:
        yield Path(name)


def files_of(config):
    return [store_directory(config, member) / DATA_FILE for member in config.member]


def fill(config, size):
    """Give all members a database of this size, and return the number of its objects. Commands would take minutes."""
    write_member_files(config, 100_000, 0, len(CONTENT))
    first, *others = files_of(config)
    row, count = encode_row(Version(1, 1, len(CONTENT), "e" * 32, "text/plain", Inline(CONTENT))), 0
    with closing(open_environment(first.parent, 4 * size, create=False)) as env:
        while used_tree_page_bytes(env) < size:
            with env.begin(write=True) as txn:
                applied = read_applied_index_row(LmdbReader(txn))
                rows = LmdbRows(txn, int.from_bytes(applied.set_hash))
                for number in range(count, count := count + 20_000):
                    rows.insert(version_key(versions_prefix(1, 1, b"k%08d" % number), 1), row)
                rows.put_local(
                    APPLIED_KEY, encode_row(msgspec.structs.replace(applied, set_hash=set_hash_to_bytes(rows.set_hash)))
                )
    for other in others:
        shutil.copyfile(first, other)
    for file in first, *others:
        save_checksums_of_copy(file)
    return count


@contextmanager
def confined(folder, config, memory_bytes):
    """Roles whose members and API process share this memory and begin with cold databases, and a function that limits
    their reads from the drive to so many bytes a second. 0 is no limit."""
    for file in files_of(config):
        with file.open("rb") as opened:
            os.fsync(opened.fileno())
            os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    drive = Path(f"/sys/dev/block/{os.major(folder.stat().st_dev)}:{os.minor(folder.stat().st_dev)}")
    if not drive.exists():
        pytest.skip("the temporary folder is on no drive")
    number = (drive / ("../dev" if (drive / "partition").exists() else "dev")).read_text().strip()
    memory, blkio = groups = [CGROUPS / kind / f"trilith-cold-{os.getpid()}" for kind in ("memory", "blkio")]
    try:
        for group in groups:
            group.mkdir()
        (memory / "memory.limit_in_bytes").write_text(str(memory_bytes))
        enter = ["sh", "-c", f'echo $$ | tee {memory}/cgroup.procs > {blkio}/cgroup.procs && exec "$@"', "sh"]
        roles = ClusterProcesses(folder, wrap={node.name: enter for node in (*config.member, *config.api)})
        yield roles, lambda rate: (blkio / "blkio.throttle.read_bps_device").write_text(f"{number} {rate}")
    finally:
        for group in groups:
            group.rmdir()


async def request(connection, kind, number):
    if kind == "LIST":
        response = await connection.request("GET", f"/fill?list-type=2&start-after=k{number:08}")
        assert b"<Key>k%08d</Key>" % (number + 1) in response.body
    elif kind == "PUT":
        response = await connection.request("PUT", f"/fill/k{number:08}-new", body=CONTENT)
    else:
        response = await connection.request("GET", f"/fill/k{number:08}")
        assert response.body == CONTENT
    assert response.status == 200, response.body


async def once(roles, kind, number):
    connection = Connection(roles.access(), s3=True)
    try:
        await request(connection, kind, number)
    finally:
        connection.close_nowait()


async def measure(roles, kind, count, clients, seconds):
    """Requests for random keys, and beside them one client that reads the same object again and again."""
    rng, times, until = Random(kind), defaultdict(list), trio.current_time() + seconds

    async def repeat(name, kind, count, pause_s):
        connection = Connection(roles.access(), s3=True)
        while (began := trio.current_time()) < until:
            await request(connection, kind, rng.randrange(count))
            times[name].append(trio.current_time() - began)
            await trio.sleep(pause_s)
        connection.close_nowait()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(repeat, "cached GET", "GET", 1, 0.02)
        for _ in range(clients):
            nursery.start_soon(repeat, kind, kind, count - 1, 0)
    rate = len(times[kind]) / (seconds + trio.current_time() - until)
    medians = [f"{name} {1000 * sorted(all_s)[len(all_s) // 2]:.1f} ms" for name, all_s in sorted(times.items())]
    return f"{kind}: {rate:.0f} a second, medians: {', '.join(medians)}"


async def assert_only_512_bytes_are_inline(roles, client, bucket):
    connection = Connection(roles.access(), s3=True)
    for size, body in ((512, Inline), (513, Parts)):
        await connection.request("PUT", f"/{bucket}/small", body=bytes(size))
        found = await client.read(GetObject(bucket, "small"), deadline=trio.current_time() + TIMEOUT_S)
        assert type(found.version.body) is body
    connection.close_nowait()


@pytest.mark.simulated
async def test_a_large_database_takes_no_more_small_objects(folder):
    database.cacheable_database_bytes, membership_sync.LARGE_DATABASE_BYTES_MIN = lambda: 0, 0
    roles = ClusterProcesses(folder, ClusterOptions(members=1))
    async with roles.running(), connected_to_members(roles.config) as client:
        await assert_only_512_bytes_are_inline(roles, client, "default")


@NEEDS_CGROUPS
@pytest.mark.bench
async def test_a_database_of_four_times_the_memory_serves_and_takes_no_more_small_objects(tmp_path):
    roles = ClusterProcesses(tmp_path, ClusterOptions(members=1))
    roles.configure(config := msgspec.structs.replace(roles.config, mirror=NO_MIRROR))
    count = fill(config, GIB + MIB)
    with confined(tmp_path, config, GIB // 4) as (roles, _):
        async with roles.running(), connected_to_members(config) as client:
            for kind, clients in (("GET", 16), ("PUT", 16), ("LIST", 2)):
                print(await measure(roles, kind, count, clients, 3))  # noqa: T201
            await assert_only_512_bytes_are_inline(roles, client, "fill")


@NEEDS_CGROUPS
@pytest.mark.long
@pytest.mark.alone
async def test_pages_that_do_not_arrive_stall_no_other_request_and_cause_no_election(tmp_path):
    roles = ClusterProcesses(tmp_path, ClusterOptions(members=3))
    timings = Timings(election_timeout_min_s=1.5, election_timeout_max_s=2, leader_fallback_s=2)
    roles.configure(config := msgspec.structs.replace(roles.config, timings=timings, mirror=NO_MIRROR))
    count, ended = fill(config, 150 * MIB), []

    async def cold(kind, number):
        try:
            await once(roles, kind, number)
        except AssertionError:  # the deadline has passed
            return
        ended.append(kind)

    async def repeat_for(seconds, *kinds):
        until = trio.current_time() + seconds
        for kind in itertools.takewhile(lambda _: trio.current_time() < until, itertools.cycle(kinds)):
            await once(roles, kind, 7)

    with confined(tmp_path, config, 512 * MIB) as (roles, limit_reads):
        async with roles.running(), connected_to_members(config) as client:
            await repeat_for(4, "GET", "PUT", "LIST")  # the first writes split full pages, and read their siblings
            terms = {one.term for one in await client.status()}
            async with trio.open_nursery() as nursery:
                try:
                    limit_reads(1)
                    nursery.start_soon(cold, "GET", count - 5000)
                    nursery.start_soon(cold, "LIST", count - 10_000)
                    await repeat_for(4, "GET", "PUT", "LIST")
                    nursery.start_soon(cold, "PUT", count - 15_000)  # later commands wait once this one is proposed
                    await repeat_for(4, "GET")
                    assert not ended
                finally:
                    limit_reads(0)
            for kind in ("GET", "PUT", "LIST"):
                await once(roles, kind, count - 5000)
            assert {one.term for one in await client.status()} == terms
