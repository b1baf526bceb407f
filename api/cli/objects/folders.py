"""Maps the files of a folder to objects, and objects to files, for the commands that transfer entire folders.

These commands need all names before the first transfer, so each name is kept in a compact form.

An upload fails before it changes anything if a folder cannot be read. A download follows the symbolic links in its
target, and deletes nothing in a folder that it cannot read.
"""

import contextlib
import errno
import os
import stat
import zlib
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache, partial
from itertools import batched
from pathlib import Path
from typing import NamedTuple, Protocol

import msgspec

from api.cli.objects.exclusions import Exclusions
from api.cli.objects.transfers import Transfers
from api.cli.output import SkippedObjects, print_message
from api.client import names
from api.client.progress import ProgressMeter, escape_for_terminal
from cluster.errors import Refused
from cluster.limits import KEY_BYTES_MAX
from trilith._client.batches import Steps
from trilith._client.http import HttpClient
from trilith._client.listings import LIST_PAGE
from trilith._client.name_collisions import NameCollisionGuard
from trilith._protocol.schema import ObjectEntry

_PER_FILE_ERRNOS = frozenset({errno.EACCES, errno.EPERM, errno.ENAMETOOLONG, errno.EILSEQ, errno.EINVAL, errno.EFBIG})
"""The errno values that affect only one file, so that a recursive download continues. After other errors, such as a
full disk, the next file would fail too."""


class StoredListing:
    """The entries of a listing, compressed to a tenth of their memory. `bytes` is the total size of the objects."""

    def __init__(self, entries: Iterable[ObjectEntry]) -> None:
        self._pages: list[bytes] = []
        self._count = self.bytes = 0
        for page in batched(entries, LIST_PAGE, strict=False):
            self._pages.append(zlib.compress(msgspec.msgpack.encode(page), 1))
            self._count += len(page)
            self.bytes += sum(entry.size for entry in page)

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[ObjectEntry]:
        for page in self._pages:
            yield from msgspec.msgpack.decode(zlib.decompress(page), type=list[ObjectEntry])


class FileToUpload(NamedTuple):
    """A regular file: its path relative to the folder, with forward slashes, and its size when it was listed."""

    key: str
    size: int


def list_files_to_upload(
    folder: Path, target: names.Name, skipped: SkippedObjects, excluded: Exclusions
) -> tuple[list[FileToUpload], set[Path]]:
    """Return the regular files below a folder in the order of their keys, and the paths that are left out.

    A link to a regular file counts as a file. Each path that is left out is printed. The `excluded` paths are
    in neither result, and are not read.

    A file whose name cannot be a key, or whose status cannot be read, is added to `skipped`.
    """
    if not folder.exists():
        raise Refused("NoSuchFile", f"{folder} does not exist")
    if not folder.is_dir():
        raise Refused("NotAFolder", f"{folder} is not a directory")

    def fail(error: OSError) -> None:
        raise error  # raise the listing error, because otherwise an unreadable folder would look empty

    found: list[FileToUpload] = []
    left_out: set[Path] = set()
    prefix = names.with_trailing_slash(target.key)
    for root, folders, files in excluded.walk(folder, on_error=fail):
        parent = "".join(f"{name}/" for name in root.relative_to(folder).parts)
        for name in folders + files:
            try:
                if (size := _size_of_regular_file(os.path.join(root, name))) is not None:
                    _require_valid_key(names.Name(target.bucket, prefix + parent + name))
                    found.append(FileToUpload(parent + name, size))
                    continue
            except Refused as error:
                skipped.errors[str(root / name)] = error
                continue
            if (path := root / name).is_symlink() or path.is_junction() or not path.is_dir():
                left_out.add(path)
                print_message(
                    f"left out: {escape_for_terminal(str(path))} "
                    f"({'a link that does not point to a file' if path.is_symlink() else 'not a regular file'})"
                )
    found.sort()
    return found, left_out


def _size_of_regular_file(path: str) -> int | None:
    """Return None for anything but a regular file, including a broken link and a file that is gone. Raises Refused
    (CannotRead) if the path may be a file."""
    try:
        found = os.stat(path)
    except OSError as error:
        if isinstance(error, FileNotFoundError) or os.path.islink(path):
            return None
        raise Refused("CannotRead", str(error)) from error
    return found.st_size if stat.S_ISREG(found.st_mode) else None


def _require_valid_key(name: names.Name) -> None:
    if (size := len(name.key.encode())) > KEY_BYTES_MAX:
        raise Refused("KeyTooLong", f"its key would have {size} bytes; at most {KEY_BYTES_MAX} are allowed")


@contextlib.contextmanager
def refuse_unreadable_file() -> Iterator[None]:
    """Raise Refused (CannotRead) in place of an OSError, so that the other files are still uploaded."""
    try:
        yield
    except OSError as error:
        raise Refused("CannotRead", str(error)) from error


class Fetch[T](Protocol):
    """Downloads one object to its file. `is_new` is for `objects.get_file`."""

    def __call__(
        self, entry: ObjectEntry, file: Path, client: HttpClient, meter: ProgressMeter, *, is_new: bool
    ) -> Steps[T]: ...


def fetch_objects_into_folder[T](
    listing: StoredListing,
    prefix: str,
    folder: Path,
    transfers: Transfers,
    fetch: Fetch[T],
    record: Callable[[T], object],
    *,
    plan: bool = False,
) -> None:
    """Submit a `fetch` for each object and its file below the folder. With `plan`, no folder is created.

    Raises Refused (NotAFolder) if `folder` is not a directory and cannot be created.
    """

    def run(entry: ObjectEntry, file: Path, client: HttpClient, meter: ProgressMeter, *, is_new: bool) -> Steps[T]:
        with _refuse_unwritable_file():
            return (yield from fetch(entry, file, client, meter, is_new=is_new))

    @lru_cache(maxsize=1)
    def prepare_folder(parent: str, *, creates: bool) -> None:
        _require_folder(Path(parent))
        if creates:
            Path(parent).mkdir(parents=True, exist_ok=True)  # so that the next key finds another spelling of it

    _require_folder(folder)
    folders = names.local_folders_for_keys((entry.key for entry in listing), prefix)
    spellings = NameCollisionGuard(folder)
    transfers.expect(str(folder), listing.bytes, len(listing))
    for entry in listing:
        step = None
        with transfers.skipped.skip_on_error(entry.key), _refuse_unwritable_file():
            file = names.local_file_for_key(folder, entry.key, prefix, folders)
            is_new = not os.path.lexists(file)  # checked first, because a parallel download may create it at any time
            spellings.reserve_path(names.relative_key(prefix, entry.key))
            prepare_folder(os.path.dirname(file), creates=is_new and not plan)
            if not is_new and file.is_symlink() and not file.exists():
                _require_folder(file.resolve().parent, exists=True)
            step = partial(run, entry, file, is_new=is_new)
        if step is not None:
            transfers.submit(entry.key, entry.size, step, record)


@contextlib.contextmanager
def _refuse_unwritable_file() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if error.errno not in _PER_FILE_ERRNOS:
            raise
        raise Refused("CannotWrite", str(error)) from error


def _require_folder(folder: Path, *, exists: bool = False) -> None:
    """Check that `folder` is a directory or can be created, and raise Refused (NotAFolder) otherwise. With `exists`, it
    must already exist.

    No folder is created behind a broken link, because the link may point to a drive that is not mounted.
    """
    for path in (folder, *folder.parents):
        if path.is_dir():
            return
        if exists or path.exists(follow_symlinks=False):
            raise Refused(
                "NotAFolder",
                f"{path} is neither a directory nor a link to one; move it away, or mount the drive that it links to",
            )
