"""A model of file contents and directory entries, and of the states that a crash could leave. Does no I/O.

The model assumes only what POSIX and all file systems guarantee:
* A file's bytes and size are durable if they were written before its last fsync or fdatasync began. A name is durable
  if it was changed before the folder's last fsync began. Each later change may be lost, independently of the others.
* A write is one change for each 4 KiB page that it touches. A page can be torn at a 512-byte sector boundary.
* A killed process loses nothing, because the page cache belongs to the kernel.

Source: 'All File Systems Are Not Created Equal' (OSDI 2014).
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import PurePath
from random import Random

PAGE_BYTES = 4096
SECTOR_BYTES = 512


@dataclass(frozen=True, slots=True)
class Write:
    """A change that writes bytes at an offset of a file."""

    offset: int
    data: bytes


@dataclass(frozen=True, slots=True)
class Resize:
    """A change that sets a file's size. With `extend_only`, the file is only extended with zeros and never
    truncated."""

    size: int
    extend_only: bool = False


type Change = Write | Resize


@dataclass(frozen=True, slots=True)
class Link:
    """A change that links `path` to the file with the number `file`, or removes `path` if `file` is None."""

    path: PurePath
    file: int | None


@dataclass(frozen=True, slots=True)
class Rename:
    """A change that renames a file, possibly replacing another file."""

    path: PurePath
    new: PurePath


type NameChange = Link | Rename


@dataclass(slots=True)
class _UnsyncedChange[T]:
    number: int
    change: T


@dataclass(slots=True)
class _File:
    durable: bytearray = field(default_factory=bytearray)
    cached: bytearray = field(default_factory=bytearray)
    pending: list[_UnsyncedChange[Change]] = field(default_factory=list)
    version: int = 0  # incremented whenever the file's durable content changes


@dataclass(frozen=True)
class CrashOutcome:
    """The outcome of a crash: which unsynced changes survive.

    `kept` has the numbers of the surviving changes. `torn` is the number of a partly written change, and how many of
    its bytes survive.
    """

    kept: frozenset[int]
    torn: tuple[int, int] | None = None


class FileSystemModel:
    """A model of all files below a folder, which tracks their durable state and their unsynced changes."""

    def __init__(self, contents: dict[PurePath, bytes]) -> None:
        self._files: list[_File] = []
        self._names: dict[PurePath, int] = {}
        self._durable_names: dict[PurePath, int] = {}
        self._pending_names: list[_UnsyncedChange[NameChange]] = []
        self._names_version = 0
        self._number = 0
        for path, content in contents.items():
            file = self._new_file()
            self._files[file].durable[:] = self._files[file].cached[:] = content
            self._names[path] = self._durable_names[path] = file

    @property
    def last_change_number(self) -> int:
        """The sequence number of the latest change to any file. Read it when an fsync begins, and pass it to `sync`
        when the fsync returns."""
        return self._number

    def __contains__(self, path: PurePath) -> bool:
        return path in self._names

    def content(self, path: PurePath) -> bytes:
        """Return a file's content as the page cache has it, including unsynced changes."""
        return bytes(self._files[self._names[path]].cached)

    # ---- system calls

    def create(self, path: PurePath) -> None:
        """Create an empty file under a new name."""
        file = self._new_file()
        self._record_name_change(Link(path, file))

    def write(self, path: PurePath, offset: int, data: bytes) -> None:
        """Model a write, as one change for each page that it touches."""
        end = offset + len(data)
        while offset < end:
            stop = min(end, (offset // PAGE_BYTES + 1) * PAGE_BYTES)
            self._record_content_change(path, Write(offset, data[: stop - offset]))
            data, offset = data[stop - offset :], stop

    def resize(self, path: PurePath, size: int, *, extend_only: bool = False) -> None:
        """Model ftruncate(2), or fallocate(2) if `extend_only` is true."""
        self._record_content_change(path, Resize(size, extend_only))

    def rename(self, path: PurePath, new: PurePath) -> None:
        """Model rename(2)."""
        self._record_name_change(Rename(path, new))

    def unlink(self, path: PurePath) -> None:
        """Model unlink(2)."""
        self._record_name_change(Link(path, None))

    def sync(self, path: PurePath, since: int) -> None:
        """Model a completed fsync of a file or folder, which makes its changes up to the number `since` durable."""
        if path in self._names:
            file = self._files[self._names[path]]
            if file.pending and file.pending[0].number <= since:
                file.version += 1
            while file.pending and file.pending[0].number <= since:
                _apply_content_change(file.durable, file.pending.pop(0).change)
            return
        done = [
            pending for pending in self._pending_names if pending.change.path.parent == path and pending.number <= since
        ]
        for pending in done:
            _apply_name_change(self._durable_names, pending.change)
            self._pending_names.remove(pending)
        self._names_version += bool(done)

    def _new_file(self) -> int:
        self._files.append(_File())
        return len(self._files) - 1

    def _record_content_change(self, path: PurePath, change: Change) -> None:
        self._number += 1
        file = self._files[self._names[path]]
        _apply_content_change(file.cached, change)
        file.pending.append(_UnsyncedChange(self._number, change))

    def _record_name_change(self, change: NameChange) -> None:
        self._number += 1
        _apply_name_change(self._names, change)
        self._pending_names.append(_UnsyncedChange(self._number, change))

    # ---- crashes

    def crash_outcomes(self, random: Random, subsets: int) -> Iterator[CrashOutcome]:
        """Yield crash outcomes for the current unsynced changes.

        The outcomes keep all changes, none, all but each single change, and `subsets` random subsets. Half of the
        random subsets include a torn write.
        """
        changes = self._unsynced_changes()
        everything = frozenset(changes)
        yield CrashOutcome(everything)
        if not changes:
            return
        yield CrashOutcome(frozenset())
        if len(changes) > 1:
            for number in changes:
                yield CrashOutcome(everything - {number})
        writes = sorted(number for number, change in changes.items() if _can_be_partly_written(change))
        for index in range(subsets if len(changes) > 1 or writes else 0):
            kept = frozenset(number for number in changes if random.random() < 0.5)
            torn = None
            if writes and index % 2 == 0:
                number = random.choice(writes)
                change = changes[number]
                assert isinstance(change, Write)
                sectors = (len(change.data) - 1) // SECTOR_BYTES
                torn = (number, random.randint(1, sectors) * SECTOR_BYTES - change.offset % SECTOR_BYTES)
            yield CrashOutcome(kept, torn)

    def crash_state_key(self, outcome: CrashOutcome) -> object:
        """Return a hashable key that identifies the state of the files after a crash with this outcome.

        The key consists of the outcome and the version counters of the files' durable content, so keys from different
        points of the strace recording can be compared.
        """
        files = tuple((number, file.version) for number, file in enumerate(self._files) if file.version)
        return self._names_version, files, outcome

    def contents_after_crash(self, outcome: CrashOutcome) -> dict[PurePath, bytes]:
        """Return the content of every file after a crash with this outcome."""
        names = dict(self._durable_names)
        for pending in self._pending_names:
            if pending.number in outcome.kept:
                _apply_name_change(names, pending.change)
        return {path: self._content_after_crash(self._files[file], outcome) for path, file in names.items()}

    def _content_after_crash(self, file: _File, outcome: CrashOutcome) -> bytes:
        content = bytearray(file.durable)
        for pending in file.pending:
            change = pending.change
            if outcome.torn is not None and outcome.torn[0] == pending.number and isinstance(change, Write):
                _apply_content_change(content, Write(change.offset, change.data[: outcome.torn[1]]))
            elif pending.number in outcome.kept:
                _apply_content_change(content, change)
        return bytes(content)

    def _unsynced_changes(self) -> dict[int, Change | NameChange]:
        found: dict[int, Change | NameChange] = {pending.number: pending.change for pending in self._pending_names}
        for file in self._files:
            found |= {pending.number: pending.change for pending in file.pending}
        return found


def _can_be_partly_written(change: Change | NameChange) -> bool:
    return isinstance(change, Write) and (change.offset % SECTOR_BYTES) + len(change.data) > 2 * SECTOR_BYTES


def _apply_content_change(content: bytearray, change: Change) -> None:
    match change:
        case Write(offset, data):
            content.extend(bytes(max(0, offset + len(data) - len(content))))
            content[offset : offset + len(data)] = data
        case Resize(size, least):
            if not least:
                del content[size:]
            content.extend(bytes(max(0, size - len(content))))


def _apply_name_change(names: dict[PurePath, int], change: NameChange) -> None:
    match change:
        case Link(path, None):
            names.pop(path, None)
        case Link(path, file):
            assert file is not None
            names[path] = file
        case Rename(path, new):
            if path in names:
                names[new] = names.pop(path)
