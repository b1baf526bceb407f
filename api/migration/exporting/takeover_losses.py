"""Tells which objects a takeover has left out. MinIO has their only copy, so an export must not remove them."""

from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import NamedTuple, Self

from api.client.progress import shown
from api.migration.importing.report import NAMES_MAX
from cluster.config import Config
from cluster.local.takeover import REPORT_FILE


class TakeoverLosses(NamedTuple):
    """`report` has an indented line `NAME: REASON` for each loss. If it lacks some, then each version up to the date
    `unknown_until_ms` may be a loss."""

    report: str = ""
    unknown_until_ms: float = -1

    @classmethod
    def of(cls, config: Config) -> Self:
        """Blocking."""
        if not (takeover := config.takeover) or not takeover.losses:
            return cls()
        if takeover.losses <= len(takeover.first_losses):
            return cls("".join(f"\n  {shown(name)}: " for name in takeover.first_losses))
        with suppress(OSError):
            if takeover.losses <= NAMES_MAX:
                return cls(Path(config.home, REPORT_FILE).read_text(errors="replace"))
        return cls("", 1000 * (datetime.fromisoformat(takeover.finished).timestamp() + 1))

    def may_have(self, bucket: str, key: str, date_ms: int) -> bool:
        """Whether a version of MinIO may be among the losses."""
        names = (f"{bucket}: ", f"{bucket}/{key}: ", f"{bucket}/{key} version ")
        return date_ms <= self.unknown_until_ms or any(f"\n  {shown(name)}" in self.report for name in names)
