"""Which parts of a cluster may have a fault at the same time, without a cluster."""

from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from chaos.combined.corruption import CORRUPTIONS, corrupt_replica
from chaos.combined.site import ClusterUnderTest
from chunkd.store.contents import list_replicas
from tests.chunkd.chunk_files import put
from tests.chunkd.daemon import make_config, node_store
from tests.chunkd.sparse_disk import SparseDisk


def site() -> ClusterUnderTest:
    """A site without processes."""
    names = {"member": "meta", "chunkd": "chunk", "api": "api", "steward": "steward"}
    nodes = {kind: [SimpleNamespace(name=f"{name}-{n}") for n in range(1, 5)] for kind, name in names.items()}
    harness: Any = SimpleNamespace(cluster=SimpleNamespace(config=SimpleNamespace(**nodes)), say=lambda _: None)
    unused: Any = None
    return ClusterUnderTest(harness, unused, unused)


async def test_enough_processes_stay_without_a_fault_to_serve(autojump_clock: trio.testing.MockClock) -> None:
    found = site()
    assert len(found.processes_eligible_for_fault()) == 16
    with found.recording_fault("kill", "meta-1", ["meta-1"]), found.recording_fault("pause", "chunk-1", ["chunk-1"]):
        assert not any(name.startswith("meta") for name in found.processes_eligible_for_fault())
        assert [name for name in found.processes_eligible_for_fault() if name.startswith("chunk")] == [
            "chunk-2",
            "chunk-3",
            "chunk-4",
        ]
        with found.shielding_from_faults(["chunk-2"]):
            assert not any(name.startswith("chunk") for name in found.processes_eligible_for_fault())
        await trio.sleep(2)
    assert len(found.processes_eligible_for_fault()) == 16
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
        for seed in range(50):
            put(store, Random(seed).randbytes(size))
        hit = 0
        for seed, replica in enumerate(list(list_replicas(disk))):
            content = slice(replica.offset, replica.offset + replica.length)
            before = replica.path.read_bytes()[content]
            assert (store.verify_and_quarantine(replica.name), replica.is_packed) == ("good", size == 5000)
            found.corrupted_replicas.add(corrupt_replica(disk, replica, kind, Random(seed)))
            assert found.undetected_corrupt_replicas() == [replica]
            hit += (is_hit := replica.path.read_bytes()[content] != before)
            assert store.verify_and_quarantine(replica.name) == ("bad" if is_hit else "good"), (
                "a header alone is made again"
            )
            assert found.undetected_corrupt_replicas() == []
        assert len(store.quarantined_chunks()) == hit > 40
