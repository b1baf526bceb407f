"""A running cluster restores replicas that were corrupted or deleted on its disks."""

from contextlib import suppress

import pytest

from chaos.harness.local_cluster import LocalCluster
from cluster.placement import choose_caching_disk
from tests.driver import Http
from tests.polling import block_until
from tests.replicas import Replica, replicas_below
from tests.seeded import random_bytes

pytestmark = pytest.mark.probe

SIZES = (5_000, 6_000, 300_000, 9_000_000, 20_000_000)


def replicas(cluster: LocalCluster) -> dict[Replica, bytes]:
    """The content of all replicas."""
    found = {}
    for replica in replicas_below(cluster.folder):
        with suppress(FileNotFoundError):  # on its way into quarantine
            found[replica] = replica.read_bytes()
    return found


def read_first(cluster: LocalCluster, replica: Replica) -> bool:
    """Whether readers prefer this replica. Of a small chunk they take all in turn, so one daemon stands for them."""
    disks = {bytes.fromhex(node.disk_id): node.name for node in cluster.config.chunkd}
    preferred = choose_caching_disk(bytes.fromhex(replica.name), replica.locate().length, disks)
    return replica.disk.name == ("chunk-2" if preferred is None else disks[preferred])


@pytest.mark.guarantee
def test_corrupt_and_missing_replicas_are_restored_when_objects_are_read(cluster: LocalCluster) -> None:
    http = Http(cluster.access())
    bodies = {f"k{size}": random_bytes(size) for size in SIZES}
    for key, body in bodies.items():
        assert http("PUT", f"/objects/{key}", body).status == 201
    chunks = sum(-(-size // 2**23) for size in SIZES)
    block_until(lambda: len(replicas(cluster)) == 3 * chunks, logs=cluster.log_tails)
    whole = replicas(cluster)
    damaged = [replica for replica in sorted(whole) if read_first(cluster, replica)]
    assert len(damaged) == chunks
    damaged.sort(key=lambda replica: (not (place := replica.locate()).is_packed, place.start))
    assert all(replica.locate().is_packed for replica in damaged[:2])
    for number, replica in enumerate(damaged):
        if number % 2:
            replica.cut_off()
        else:
            replica.flip(-1)

    def restored_after_reads() -> bool:
        """A read finds a fault only if it chooses that replica."""
        for key, body in bodies.items():
            assert http("GET", f"/objects/{key}").body == body
        return replicas(cluster) == whole

    block_until(restored_after_reads, logs=cluster.log_tails)
    block_until(lambda: not any(chunkd["bad"] for chunkd in cluster.status()["chunkds"]), logs=cluster.log_tails)
