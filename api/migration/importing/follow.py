"""Implements `import s3 --follow`, which runs import passes in a loop and prints after each pass how the stores
compare."""

import contextlib
import time
from collections.abc import Callable, Sequence
from datetime import datetime

from api.client.progress import escape_for_terminal
from api.migration.importing.buckets import Import
from api.migration.importing.changes import ChangedKeys, MinioChangeTracker
from api.migration.importing.listing import list_buckets
from api.migration.importing.report import Remark
from api.migration.importing.source import SourceStore
from cluster.errors import TrilithError, Unavailable
from trilith._client.http import http_status_of

_PASS_PAUSE_S = 1.0
"""The pause between two import passes."""
_STATUS_INTERVAL_S = 5.0
"""The interval between status lines. For this long after a change, every pass prints a line."""
_UNAVAILABLE_PAUSE_S = 10.0
"""The pause before the next pass if a store is unavailable."""
_FINDINGS_MAX = 20


def follow_source(passes: Import, source: SourceStore, buckets: Sequence[str], say: Callable[[str], None]) -> None:
    """Import `buckets` (by default all) repeatedly, until Ctrl-C. Raises any Refused error for which
    `is_fatal_for_import` is true."""
    report, printed_s, changed_s = passes.report, -_STATUS_INTERVAL_S, -_STATUS_INTERVAL_S
    seen: set[str] = set()
    printed_findings: list[str] = []
    with contextlib.closing(_ChangeListener(source, say)) as listener:
        while True:
            started_s, before = time.monotonic(), (report.copied, report.deleted, report.retagged)
            try:
                with report.restore_results_if_pass_fails() if passes.completed_passes else contextlib.nullcontext():
                    changed, as_of_s = listener.take_changed_keys()
                    names = buckets or tuple(list_buckets(passes.source))
                    passes.run(names, changed)
            except Unavailable as error:
                # The failed import pass has consumed its change events, so the next pass must list all keys.
                listener.close()
                say(f"retrying in {_UNAVAILABLE_PAUSE_S:.0f} s: {escape_for_terminal(error.message)}")
                time.sleep(_UNAVAILABLE_PAUSE_S)
                continue
            seen.update(names)
            gone = sorted(seen.difference(names))
            report.settings += [
                Remark(f"{name}: it was deleted at the source, but the bucket is kept in this cluster") for name in gone
            ]
            ended_s = time.monotonic()
            if before != (report.copied, report.deleted, report.retagged):
                changed_s = ended_s
            if ended_s - changed_s < _STATUS_INTERVAL_S or ended_s - printed_s >= _STATUS_INTERVAL_S:
                as_of = datetime.fromtimestamp(as_of_s).astimezone()
                counts_text = f"{report.copied - before[0]:,} copied, {report.deleted - before[1]:,} deleted"
                state = report.summarize_comparison_with_source(kept_buckets=len(gone))
                say(f"{state} as of {as_of:%H:%M:%S} ({counts_text}, {ended_s - started_s:.1f} s)")
                failures = [f"{name}: {why}" for name, why in (report.failed.first | report.conflicts.first).items()]
                findings = (sorted(failures) + report.not_copied)[:_FINDINGS_MAX]
                for finding in findings:
                    if finding not in printed_findings:
                        say(f"  {escape_for_terminal(finding)}")
                printed_s, printed_findings = ended_s, findings
            time.sleep(_PASS_PAUSE_S)


class _ChangeListener:
    """Subscribes to the source's change events if it offers them, and resubscribes after events may have been lost."""

    def __init__(self, source: SourceStore, say: Callable[[str], None]) -> None:
        self._source = source
        self._say = say
        self._changes: MinioChangeTracker | None = None
        self._is_refused = False

    def take_changed_keys(self) -> tuple[ChangedKeys | None, float]:
        """Return the changed keys that the next import pass must compare (None for all keys), and the Unix time up to
        which that pass's result will be valid."""
        if self._changes is not None:
            taken = self._changes.take_changed_keys()
            if not self._changes.gap:
                return taken
            self._say(f"listing all buckets again, because events may be missing: {self._changes.gap}")
            self.close()
        if not self._is_refused:
            try:
                self._changes = MinioChangeTracker(self._source.connect)
            except TrilithError as error:
                self._is_refused = not isinstance(error, Unavailable)
                if http_status_of(error) == "403":
                    self._say(
                        "every pass lists all buckets; if the source is MinIO, use an administrator's access key so "
                        "that the import can follow its events instead"
                    )
        return None, time.time()

    def close(self) -> None:
        if self._changes is not None:
            self._changes.close()
            self._changes = None
