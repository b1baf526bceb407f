"""Gives the steward access to the cluster keys."""

from pathlib import Path

from cluster.identity import file_version, read_cluster_keys
from cluster.sealing import DerivedKey, Sealer


class ReloadingSealer(Sealer):
    """Encrypts and decrypts secrets with the cluster keys, and reloads these keys whenever their file changes, at the
    cost of one `stat` per use.

    So `trilith cluster-key` need not wait for stewards, and a steward without the file still does all work that needs
    no key. Each method raises Refused (NoClusterKey) while the file is missing or invalid.
    """

    def __init__(self, file: Path) -> None:
        self._file = file
        self._version: tuple[int, int] | None = None

    @property
    def _keys(self) -> list[DerivedKey]:
        # Stat the key file before reading the keys, so that the next use of the keys detects any later change to the
        # file.
        version = file_version(self._file)
        if version is None or version != self._version:
            self.replace_cluster_keys(*read_cluster_keys(self._file).all)
            self._version = version
        return super()._keys
