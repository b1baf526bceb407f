"""Progress of a transfer, and text shown on a terminal."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from rich.progress import Progress  # 40 ms to import, and seldom needed


def shown(text: str) -> str:
    """Text for one line of a terminal, with unprintable characters escaped."""
    if text.isprintable():
        return text
    return "".join(sign if sign.isprintable() else sign.encode("unicode_escape").decode() for sign in text)


class Meter:
    """Counts transferred bytes, or other things, on a progress bar, if there is one."""

    def __init__(self, progress: "Progress | None") -> None:
        self._progress = progress
        self._task = None if progress is None else progress.add_task("", total=None)

    @property
    def is_shown(self) -> bool:
        """Whether there is a progress bar."""
        return self._progress is not None

    def start(self, name: str, total: int | None) -> None:
        """Reset for a new file or a new attempt."""
        if self._progress is not None and self._task is not None:
            self._progress.reset(self._task, description=shown(name), total=total)

    def add(self, count: int) -> None:
        """Add to the count."""
        if self._progress is not None and self._task is not None:
            self._progress.advance(self._task, count)
