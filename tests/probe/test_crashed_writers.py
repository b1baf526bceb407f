"""A writer that dies between its response and the last replica cannot report the chunk."""

import pytest

from api.data.chunk_upload import ChunkUpload
from chaos.harness.local_cluster import LocalCluster
from tests.polling import block_until
from tests.probe.conftest import Http
from tests.replicas import replicas_below
from tests.seeded import random_bytes

pytestmark = pytest.mark.simulated


def test_the_replica_that_a_killed_api_process_has_not_sent_is_made(folder):
    start_put = ChunkUpload._start_put

    def hold_third(self, node, put):
        if node.name == "chunk-3":
            self._running[put] = None
        else:
            start_put(self, node, put)

    ChunkUpload._start_put = hold_third
    with LocalCluster(folder) as cluster:
        block_until(lambda: (cluster.status()["repair"] or {}).get("step") == "done")
        assert Http(cluster.access())("PUT", "/objects/k", random_bytes(100_000)).status == 201
        for api in cluster.config.api:
            cluster.signal(api.name)
        assert len(replicas_below(folder)) == 2
        block_until(lambda: len(replicas_below(folder)) == 3)
