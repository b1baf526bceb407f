"""The steward's sealer follows the file of the cluster keys."""

import pytest

from api.steward.cluster_keys import ReloadingSealer
from cluster.errors import Refused
from cluster.identity import write_cluster_keys
from cluster.sealing import ClusterKeys, Sealer


def test_each_use_has_the_keys_that_the_file_has_then(tmp_path):
    sealer = ReloadingSealer(tmp_path / "cluster.key")
    with pytest.raises(Refused, match=r"cluster\.key"):
        sealer.seal("secret", "name")
    for key in (bytes(32), bytes(range(32))):
        write_cluster_keys(tmp_path / "cluster.key", ClusterKeys(key))
        assert sealer.unseal(Sealer(key).seal("secret", "name"), "name") == "secret"
