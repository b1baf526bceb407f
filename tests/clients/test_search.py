"""`trilith find --tag` and `mc find --tags` on MinIO find the same objects. With `-s` this prints their times.

Each object is empty and has one tag, and one in a thousand matches. TRILITH_SEARCH_OBJECTS sets the number of objects
in the benchmark.
"""

import os
import statistics
import sys
import time

import pytest
import trio

from chaos.bench.listings import make_numbered_key, write_objects
from chaos.bench.throughput import connected_to_members
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.model import Replicated
from tests.api.core.bucket_snapshots.aliases import commit
from tests.clients.environments import program
from tests.clients.minio_server import minio  # noqa: F401 (a fixture)
from tests.clients.scenarios.steps import new_name

pytestmark = pytest.mark.clients

OBJECTS = int(os.environ.get("TRILITH_SEARCH_OBJECTS", "10000"))


async def fill_trilith(config, name, teams):
    async with connected_to_members(config) as client:
        bucket = (await commit(client, CreateBucket(name, "root", Replicated(config.copies)))).bucket
        for team, keys in teams.items():
            await write_objects(client, bucket, iter(keys), {"team": team})


def fill_minio(programs, teams):
    """Upload one object of each team, and copy its file, which takes a fraction of the time of uploads."""
    programs(program("mc"), "mb", "old/tagged")
    (programs.folder / "empty").touch()
    folder = programs.folder / "disk" / "tagged"
    for team, (first, *others) in teams.items():
        programs(program("mc"), "cp", "--tags", f"team={team}", "empty", f"old/tagged/{first}")
        stored = (folder / first / "xl.meta").read_bytes()
        for key in others:
            (folder / key).mkdir(parents=True)
            (folder / key / "xl.meta").write_bytes(stored)


@pytest.mark.usefixtures("minio")
@pytest.mark.parametrize(("objects", "rounds"), [(3000, 1), pytest.param(OBJECTS, 3, marks=pytest.mark.bench)])
def test_a_search_by_tag_finds_what_mc_finds_on_minio(programs, objects, rounds):
    bucket, keys = f"{new_name('search')}-tagged", [make_numbered_key(number, objects) for number in range(objects)]
    teams = {"sales": keys[::1000], "other": [key for number, key in enumerate(keys) if number % 1000]}
    fill_minio(programs, teams)
    trio.run(fill_trilith, programs.store.roles.config, bucket, teams)
    programs.environ["AWS_ENDPOINT_URL"] = programs.store.access.endpoint
    lines = {
        "trilith": (sys.executable, "-P", "-m", "api.cli.main", "find", bucket, "--tag", "team=sales"),
        "mc": (program("mc"), "find", "old/tagged", "--tags", "team=sales"),
    }
    took = {name: [] for name in lines}
    for name, line in [*lines.items()] * rounds:
        began = time.monotonic()
        found = programs(*line)
        took[name].append(time.monotonic() - began)
        assert [one.partition("tagged/")[2] for one in found.split()] == teams["sales"], name
    ours, theirs = map(statistics.median, took.values())
    sys.stdout.write(
        f"{objects} objects: trilith {ours:.2f} s, mc on MinIO {theirs:.2f} s, ratio {theirs / ours:.1f}\n"
    )
