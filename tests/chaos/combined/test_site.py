"""Which parts of a cluster may have a fault at the same time, without a cluster."""

from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from chaos.combined.corruption import CORRUPTIONS, corrupt
from chaos.combined.site import Site
from chunkd.store.contents import replicas
from metaraft.rows.schema import LEVEL
from tests.chunkd.chunk_files import put
from tests.chunkd.daemon import make_config, node_store
from tests.chunkd.sparse_disk import SparseDisk


def site() -> Site:
    """A site without processes."""
    names = {"member": "meta", "chunkd": "chunk", "api": "api", "steward": "steward"}
    nodes = {kind: [SimpleNamespace(name=f"{name}-{n}") for n in range(1, 5)] for kind, name in names.items()}
    harness: Any = SimpleNamespace(cluster=SimpleNamespace(config=SimpleNamespace(**nodes)), say=lambda _: None)
    unused: Any = None
    return Site(harness, unused, unused)


async def test_enough_processes_stay_without_a_fault_to_serve(autojump_clock: trio.testing.MockClock) -> None:
    found = site()
    assert len(found.victims()) == 16
    with found.fault("kill", "meta-1", ["meta-1"]), found.fault("pause", "chunk-1", ["chunk-1"]):
        assert not any(name.startswith("meta") for name in found.victims())
        assert [name for name in found.victims() if name.startswith("chunk")] == ["chunk-2", "chunk-3", "chunk-4"]
        with found.reserved(["chunk-2"]):
            assert not any(name.startswith("chunk") for name in found.victims())
        await trio.sleep(2)
    assert len(found.victims()) == 16
    assert [(fault.kind, fault.what, (fault.end or 0) - fault.begin) for fault in found.faults] == [
        ("kill", "meta-1", 2),
        ("pause", "chunk-1", 2),
    ]


@pytest.mark.parametrize("kind", CORRUPTIONS)
@pytest.mark.parametrize("size", [5000, 300_000], ids=["record", "file"])
def test_a_corrupted_replica_counts_until_it_is_noticed_and_harms_no_other(kind, size, tmp_path):
    config = make_config(tmp_path)
    disk, found = config.path(config.chunkd[0].directory), site()
    with node_store(config, config.chunkd[0], SparseDisk()) as store:
        store.packs.note_level(LEVEL)
        for seed in range(50):
            put(store, Random(seed).randbytes(size))
        hit = 0
        for seed, replica in enumerate(list(replicas(disk))):
            content = slice(replica.offset, replica.offset + replica.length)
            before = replica.path.read_bytes()[content]
            assert (store.report(replica.name), replica.is_packed) == ("good", size == 5000)
            found.damaged.add(corrupt(disk, replica, kind, Random(seed)))
            assert found.unrepaired() == [replica]
            hit += (is_hit := replica.path.read_bytes()[content] != before)
            assert store.report(replica.name) == ("bad" if is_hit else "good"), "a header alone is made again"
            assert found.unrepaired() == []
        assert len(store.quarantined()) == hit > 40
