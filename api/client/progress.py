"""The progress meter of transfers, and escaping of text for a terminal."""

lazy from rich.progress import Progress


def escape_for_terminal(text: str) -> str:
    """Escape unprintable characters, so that the text is safe to show on one line of a terminal."""
    if text.isprintable():
        return text
    return "".join(sign if sign.isprintable() else sign.encode("unicode_escape").decode() for sign in text)


class ProgressMeter:
    """Reports transferred bytes, or another count, to a progress bar. Does nothing if there is no bar."""

    def __init__(self, progress: Progress | None) -> None:
        self._progress = progress
        self._task = None if progress is None else progress.add_task("", total=None)

    @property
    def is_shown(self) -> bool:
        """Whether there is a progress bar."""
        return self._progress is not None

    def start(self, name: str, total: int | None) -> None:
        """Reset the progress bar for a new file or a new attempt."""
        if self._progress is not None and self._task is not None:
            self._progress.reset(self._task, description=escape_for_terminal(name), total=total)

    def add(self, count: int) -> None:
        """Advance the progress bar by `count`."""
        if self._progress is not None and self._task is not None:
            self._progress.advance(self._task, count)
