"""Restores objects from a backup run as files in a local folder.

* No key can escape the folder: a key that is not a plain relative path is refused, and symbolic links in the folder are
  not followed.
* A file gets its final name only after all its bytes are verified. Its modification time is the date of its object.
"""

import errno
import os
import secrets
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path

from api.client.names import relative_key
from api.host.backup.objects import BackupRunReader, KeyRestoreOutcome
from api.operator.admin.schema import Extracted
from cluster.disk import sync_file
from cluster.errors import Refused
from cluster.local.sudo import as_invoking_user, needs_root_to_write
from metaraft.protocol.queries.objects import ListedVersion, ListObjects
from trilith._client.names import Name, is_valid_file_name

_BAD_NAME_ERRNOS = (errno.ENOTDIR, errno.EISDIR, errno.ELOOP, errno.ENAMETOOLONG, errno.EINVAL, errno.EILSEQ)


def restore_to_folder(
    saved: BackupRunReader, name: Name, folder: Path, *, overwrite: bool = False, customer_key: bytes | None = None
) -> Extracted:
    """Write the current objects that `name` selects as files in `folder`.

    Raises OSError if a file cannot be written. The errors of `BackupRunReader` propagate.
    """
    keys, is_roots = saved.matching_versions(name), needs_root_to_write(folder)
    files = _FileRestorer(saved, name, folder, overwrite, customer_key, as_invoking_user if is_roots else nullcontext)
    with files.as_output_owner():
        folder.mkdir(parents=True, exist_ok=True)
    # Use one thread if root must switch to the invoking user to write the files, because that switch affects all
    # threads.
    return saved.restore_keys(keys, files.restore_key, 1 if is_roots else 0)


@dataclass(frozen=True)
class _FileRestorer:
    saved: BackupRunReader
    name: Name
    folder: Path
    overwrite: bool
    customer_key: bytes | None
    as_output_owner: Callable[[], AbstractContextManager[None]]

    def restore_key(self, versions: list[ListedVersion]) -> KeyRestoreOutcome:
        if (listed := versions[0]).delete_marker:
            return KeyRestoreOutcome("deleted")
        path = relative_key(self.name.key, listed.key)
        *folders, file = path.split("/")
        is_folder = not file and not listed.size
        if not all(map(is_valid_file_name, folders if is_folder else (*folders, file))):
            raise _unsafe_key_error("the key is not a valid relative path")
        below = ListObjects(self.name.bucket, f"{listed.key}/", limit=1)
        if listed.key != self.name.key and not is_folder and self.saved.query(below).objects:
            raise _unsafe_key_error("other keys need this name as their folder")
        try:
            with self._open_subfolder(folders) as parent:
                return KeyRestoreOutcome("restored", 1) if is_folder else self._write_file(listed, parent, file)
        except OSError as error:
            if error.errno in _BAD_NAME_ERRNOS:
                raise _unsafe_key_error(
                    f"{self.folder / path} is not a usable file name, or leads through a link"
                ) from error
            raise OSError(
                error.errno, error.strerror, _absolute_path_in_error(error) or str(self.folder / path)
            ) from error

    @contextmanager
    def _open_subfolder(self, folders: list[str]) -> Iterator[int]:
        with self.as_output_owner():
            parent = os.open(self.folder, os.O_DIRECTORY)
        try:
            with self.as_output_owner():
                for name in folders:
                    with suppress(FileExistsError):
                        os.mkdir(name, dir_fd=parent)
                    above, parent = parent, os.open(name, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
                    os.close(above)
            yield parent
        finally:
            os.close(parent)

    def _file_matches_saved_version(self, listed: ListedVersion, parent: int, file: str) -> bool:
        """Return whether an existing file has the content of the saved version.

        Comparing the date and size is not enough, because a damaged file keeps both.
        """
        with self.as_output_owner():
            descriptor = os.open(file, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent)
        with open(descriptor, "rb") as opened:
            pieces = self.saved.read_content(self.saved.version(self.name.bucket, listed), self.customer_key)
            return all(opened.read(len(piece)) == piece for piece in pieces)

    def _write_file(self, listed: ListedVersion, parent: int, file: str) -> KeyRestoreOutcome:
        date_ns = listed.created_ms * 1_000_000
        there = None
        with suppress(FileNotFoundError), self.as_output_owner():
            there = os.stat(file, dir_fd=parent, follow_symlinks=False)
        if there and there.st_mtime_ns >= date_ns and not self.overwrite:
            if (there.st_mtime_ns, there.st_size) != (date_ns, listed.size):
                return KeyRestoreOutcome("newer")
            if self._file_matches_saved_version(listed, parent, file):
                return KeyRestoreOutcome("present")
        draft = f".trilith-{secrets.token_hex(8)}.partial"
        with self.as_output_owner():
            descriptor = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666, dir_fd=parent)
        try:
            with open(descriptor, "wb") as opened:
                opened.writelines(
                    self.saved.read_content(self.saved.version(self.name.bucket, listed), self.customer_key)
                )
                sync_file(opened)
                with self.as_output_owner():
                    os.utime(descriptor, ns=(date_ns, date_ns))
                    os.replace(draft, file, src_dir_fd=parent, dst_dir_fd=parent)
        finally:
            with suppress(OSError), self.as_output_owner():
                os.unlink(draft, dir_fd=parent)
        return KeyRestoreOutcome("restored", 1, listed.size)


def _absolute_path_in_error(error: OSError) -> str:
    """Return the path in an OSError if it is absolute, as the paths of the backup's own files are, or else ""."""
    return name if os.path.isabs(name := str(error.filename)) else ""


def _unsafe_key_error(reason: str) -> Refused:
    return Refused("UnsafeKey", f"{reason}; to print this object instead, specify its key, and `-` as the FOLDER")
