"""Determines which objects were not copied when this cluster took over MinIO's data. MinIO has the only copy of these
objects, so an export must not remove them."""

from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import NamedTuple, Self

from api.client.progress import escape_for_terminal
from api.migration.importing.report import NAMES_MAX
from cluster.config import Config
from cluster.local.takeover import REPORT_FILE


class ItemsNotTakenOver(NamedTuple):
    """The items that a takeover did not copy from MinIO.

    `report` has an indented line `NAME: REASON` for each item. If the report is incomplete, any version with a date up
    to `unknown_until_ms` may be such an item.
    """

    report: str = ""
    unknown_until_ms: float = -1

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
        return cls("", 1000 * (datetime.fromisoformat(takeover.finished).timestamp() + 1))

    def may_include_version(self, bucket: str, key: str, date_ms: int) -> bool:
        """Return whether the takeover may have left out the MinIO version with this key and date."""
        names = (f"{bucket}: ", f"{bucket}/{key}: ", f"{bucket}/{key} version ")
        return date_ms <= self.unknown_until_ms or any(
            f"\n  {escape_for_terminal(name)}" in self.report for name in names
        )
