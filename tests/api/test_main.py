"""Limits of an API process that depend on its environment."""

from pathlib import Path

from api.__main__ import limit_connections_to_open_files
from tests.chunkd.daemon import make_config


def test_client_connections_leave_file_descriptors_for_the_cluster(tmp_path: Path) -> None:
    config = make_config(tmp_path, nodes=3)
    assert limit_connections_to_open_files(config, 1_048_576) is config
    fitted = limit_connections_to_open_files(config, 4096).limits
    assert 2 * fitted.connections_max + 3 * fitted.chunk_connections_max + 256 <= 4096
    assert fitted.connections_max > 1500
    assert limit_connections_to_open_files(config, 200).limits.connections_max == 1
