"""Determines what this cluster has copied from MinIO in a takeover, which is the in-place import of MinIO's data.

A takeover that copies leaves MinIO's files unchanged. So an item was copied if those files have it with a date before
the end of the takeover, and the takeover did not report it as lost.
"""

from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import NamedTuple, Self

from api.client.progress import escape_for_terminal
from api.migration.importing.listing import Version
from api.migration.importing.report import NAMES_MAX
from api.migration.minio.drives.objects import why_version_cannot_be_imported
from api.migration.minio.drives.stored import StoredVersion
from api.migration.minio.drives.volume import Volume
from cluster.config import Config
from cluster.errors import TrilithError
from cluster.local.takeover import MINIO_NAME, REPORT_FILE, minio_folders

_IAM_FILES = {
    "user": "users/{}/identity.json",
    "key": "service-accounts/{}/identity.json",
    "group": "groups/{}/members.json",
    "policy": "policies/{}/policy.json",
}

_UNNAMED_LOSS = "the final object count"
"""The loss that a takeover reports if objects are missing, and it does not have their names."""


class ItemsNotTakenOver(NamedTuple):
    """The items that a takeover did not copy from MinIO.

    `report` has an indented line `NAME: REASON` for each item. It is None if the names are unknown, so that any item
    may be among them.
    """

    report: str | None = ""

    @classmethod
    def load(cls, config: Config) -> Self:
        """Load the list of items that the takeover did not copy from MinIO, from the configuration or the report file.
        Blocks on file I/O."""
        if not (takeover := config.takeover) or not takeover.losses:
            return cls()
        if takeover.losses <= len(takeover.first_losses):
            return cls("".join(f"\n  {escape_for_terminal(name)}: " for name in takeover.first_losses))
        with suppress(OSError):
            if takeover.losses <= NAMES_MAX:
                return cls(Path(config.home, REPORT_FILE).read_text(errors="replace"))
        return cls(None)

    def may_include(self, *names: str) -> bool:
        """Return whether the takeover may have left out an item with one of these names."""
        return self._has_line_starting_with(*(f"{name}: " for name in names))

    def may_include_key(self, bucket: str, key: str) -> bool:
        """Return whether the takeover may have left out a version of this key, or a folder that contains the key."""
        path = f"{bucket}/{key}"
        folders = (path[: at + end] for at, letter in enumerate(path) if letter == "/" for end in (0, 1))
        return self.may_include(path, _UNNAMED_LOSS, *folders) or self._has_line_starting_with(f"{path} version ")

    def _has_line_starting_with(self, *starts: str) -> bool:
        return self.report is None or any(f"\n  {escape_for_terminal(one)}" in self.report for one in starts)


@dataclass(frozen=True, slots=True)
class TakenOverData:
    """The data that a takeover has copied from MinIO's `volume`, and had finished copying at `finished_ms`.

    The methods block on file I/O. Whatever cannot be read counts as not copied.
    """

    volume: Volume
    finished_ms: int
    losses: ItemsNotTakenOver

    @classmethod
    def load(cls, config: Config) -> Self | None:
        """Open MinIO's files on this host. Return None if no takeover has copied them, or if they are gone."""
        if not (takeover := config.takeover) or takeover.moves or not takeover.finished:
            return None
        finished_ms = int(datetime.fromisoformat(takeover.finished).timestamp()) * 1000
        with suppress(TrilithError, OSError):
            if folders := minio_folders(config):
                return cls(Volume(folders, {}), finished_ms, ItemsNotTakenOver.load(config))
        return None

    def has_version(self, bucket: str, listed: Version) -> bool:
        """Return whether the takeover has copied a version that MinIO lists."""
        listed_s = None if listed.modified_ms is None else listed.modified_ms // 1000
        return not self.losses.may_include_key(bucket, listed.key) and any(
            (one.id, one.marker) == (listed.version_id, listed.marker) and listed_s in (None, one.modified_ns // 10**9)
            for one in self._read_copied_versions(bucket, listed.key)
        )

    def has_bucket(self, name: str, created_ms: int | None) -> bool:
        """Return whether the takeover has copied the settings of a bucket that MinIO lists with this creation date."""
        is_older = created_ms is not None and created_ms < self.finished_ms
        return is_older and not self.losses.may_include(name, f"settings of {name}")

    def has_iam_item(self, kind: str, name: str) -> bool:
        """Return whether the takeover has copied a user, a key, a group or a policy."""
        path = f"config/iam/{_IAM_FILES[kind].format(name)}"
        return not self.losses.may_include(f"{kind} {name}") and bool(self._read_copied_versions(MINIO_NAME, path))

    def _read_copied_versions(self, bucket: str, key: str) -> list[StoredVersion]:
        with suppress(TrilithError, OSError):
            return [
                one
                for one in self.volume.drives.read_key(bucket, key).versions
                if one.modified_ns < self.finished_ms * 10**6
                and not (one.damage or why_version_cannot_be_imported(one.internal))
            ]
        return []
