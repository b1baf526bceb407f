"""The files that let either drive of a two-drive server serve without the other (`metaraft.mirror.pair`).

    meta-N/partner          the member commits nothing that the named disk does not store too
    mirrors/NAME/complete   this mirror has each entry that its member has committed
    meta-N/mirrored         the named mirror has synced the log up to this index
    meta-N/replaces         a failover has built this member from the named mirror, in place of that mirror's member

All functions block. A missing or damaged file counts as absent.
"""

from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from cluster.disk import sync_directory, write_file
from cluster.errors import UNDECODABLE, Corrupt, Refused
from cluster.mirror_folders import MemberLineage, MirrorFolder, mirror_folders
from metaraft.mirror.padding import folder_identity
from metaraft.rows.checksums import append_checksum, verify_and_strip_checksum

NEWER_MEMBER = "NewerMember"

_PARTNER, _COMPLETE, _MIRRORED, _REPLACES = "partner", "complete", "mirrored", "replaces"


class Partner(msgspec.Struct, frozen=True):
    """The disk on the other drive, and the random id of the member's mirror there. The id is empty after a failover."""

    disk: str
    mirror: str = ""


class _CompleteRecord(msgspec.Struct, frozen=True):
    identity: str
    member_disk: str


class _FailoverRecord(msgspec.Struct, frozen=True):
    mirror: str
    index: int


class CompleteMirror(NamedTuple):
    """A mirror that each commit has waited for. `member_disk` names the disk on the drive of its member."""

    folder: MirrorFolder
    member_disk: str


def newer_member_error(newer: Path, outdated: Path) -> Refused:
    """Return the error for two folders of a server whose members are as in `MemberLineage.is_newer_than`."""
    return Refused(
        NEWER_MEMBER,
        f"{newer} has changes that {outdated} lacks, because that drive has lost writes or was rolled back. "
        f"Stop the server, move the content of {outdated} away, and start the server again",
    )


def read_partner(member: Path) -> Partner | None:
    """Read the partner of the member in a folder. Raises OSError if the drive fails."""
    return _read(member / _PARTNER, Partner)


def write_partner(member: Path, partner: Partner | None) -> None:
    """Durably record or delete a member's partner. Raises OSError if the drive fails."""
    if partner is None:
        (member / _PARTNER).unlink(missing_ok=True)
        sync_directory(member)
    else:
        write_file(member / _PARTNER, msgspec.json.encode(partner), 0o600)


def read_lineage(member: Path) -> MemberLineage:
    """Read the lineage of the member in a folder. Raises OSError if the drive fails."""
    waits_for = partner.mirror if (partner := read_partner(member)) else ""
    failover, mirrored = _read(member / _REPLACES, _FailoverRecord) or _FailoverRecord("", 0), 0
    with suppress(FileNotFoundError, NotADirectoryError, Corrupt):
        mirrored = int.from_bytes(verify_and_strip_checksum(waits_for.encode(), (member / _MIRRORED).read_bytes()))
    return MemberLineage(waits_for, failover.mirror, mirrored, failover.index)


def record_mirrored_index(member: Path, partner: Partner, index: int) -> None:
    """Record that the partner's mirror has synced the log up to `index`. Raises OSError if the drive fails.

    The file is not synced, because an older index is true as well.
    """
    (file := member / _MIRRORED).touch(0o600)
    with file.open("r+b", buffering=0) as opened:
        opened.write(append_checksum(partner.mirror.encode(), index.to_bytes(8)))


def record_failover(member: Path, source: CompleteMirror, index: int) -> None:
    """Durably record in a new member's folder that it was built from a mirror that ends at `index`. Raises OSError if
    the drive fails."""
    write_file(member / _REPLACES, msgspec.json.encode(_FailoverRecord(source.folder.random, index)), 0o600)
    write_partner(member, Partner(source.member_disk))


def mark_complete(mirror: MirrorFolder, member_disk: str) -> None:
    """Durably mark a mirror as complete. Raises OSError if the drive fails."""
    record = _CompleteRecord(folder_identity(mirror.path), member_disk)
    if _read(mirror.path / _COMPLETE, _CompleteRecord) != record:
        write_file(mirror.path / _COMPLETE, msgspec.json.encode(record), 0o600)


def unmark_complete(mirror: MirrorFolder) -> None:
    """Durably remove the mark from a mirror. This needs no free space. Raises OSError if the drive fails."""
    if mirror.path.exists():
        (mirror.path / _COMPLETE).unlink(missing_ok=True)
        sync_directory(mirror.path)


def find_complete_mirrors(disk: Path) -> list[CompleteMirror]:
    """Return the complete mirrors on a disk. Raises OSError if the drive fails.

    A copy or snapshot of such a mirror is not complete, because no commit has waited for the copy.
    """
    records = ((one, _read(one.path / _COMPLETE, _CompleteRecord)) for one in mirror_folders(disk))
    return [
        CompleteMirror(one, record.member_disk)
        for one, record in records
        if record and not one.is_partial and record.identity == folder_identity(one.path)
    ]


def _read[T](file: Path, kind: type[T]) -> T | None:
    with suppress(FileNotFoundError, NotADirectoryError, *UNDECODABLE):
        return msgspec.json.decode(file.read_bytes(), type=kind)
    return None
