"""Determines the position of each folder in MinIO's pools and erasure sets, from the `format.json` on each drive."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

import msgspec

from api.migration.minio.drives.files import MINIO_SYSTEM_FOLDER, Drive, describe_file_error
from api.migration.minio.drives.xl_meta import SET_DRIVES_MAX
from cluster.errors import UNDECODABLE, Refused
from cluster.limits import MIB
from cluster.local.takeover import refuse_rustfs_folders

FORMAT_FILE = f"{MINIO_SYSTEM_FOLDER}/format.json"

CLOSED_FORMAT_CONTENT = b'{"version": "moved to Trilith", "format": "none"}\n'
ORIGINAL_FORMAT_FILE = f"{FORMAT_FILE}.minio"
"""The backup of MinIO's `format.json`. A takeover that moves MinIO's data keeps the original content here, and
overwrites `FORMAT_FILE` with `CLOSED_FORMAT_CONTENT` to lock MinIO out."""

_HEALING_FILE = f"{MINIO_SYSTEM_FOLDER}/buckets/.healing.bin"
_KNOWN_FORMATS = {("1", "xl", "3"), ("1", "xl-single", "3"), ("1", "fs", "2")}
_FIELDS = {"version", "format", "id", "xl", "fs", "this", "sets", "distributionAlgo"}

type _Pool = tuple[Annotated[tuple[str, ...], msgspec.Meta(min_length=1, max_length=SET_DRIVES_MAX)], ...]


class _FormatDetails(msgspec.Struct, frozen=True):
    version: str = ""
    this: str = ""
    sets: _Pool = ()


class _Format(msgspec.Struct):
    version: str
    format: str
    id: str = ""
    xl: _FormatDetails = _FormatDetails()
    fs: _FormatDetails = _FormatDetails()


class _HealingStatus(msgspec.Struct, rename="pascal"):
    finished: bool = False


@dataclass(frozen=True, slots=True)
class Layout:
    """The arrangement of MinIO's drives.

    `format` is `fs`, `xl-single` or `xl`. `sets` lists the drives of each erasure set, with None for a missing drive.
    `healing` contains the drives that MinIO has not finished healing. `notes` has report lines about folders that are
    unused or incomplete.
    """

    format: str
    deployment_id: str
    sets: tuple[tuple[Path | None, ...], ...]
    pools: int = 1
    healing: frozenset[Path] = frozenset()
    notes: tuple[str, ...] = ()

    @property
    def drive_count(self) -> int:
        """The number of MinIO's drives, including the missing drives."""
        return sum(map(len, self.sets))

    @property
    def folders(self) -> list[Path]:
        """The folders of the drives that are not missing."""
        return [folder for one in self.sets for folder in one if folder is not None]

    @property
    def missing_drive_count(self) -> int:
        return sum(one.count(None) for one in self.sets)


def read_layout(folders: Sequence[Path]) -> Layout:
    """Read the `format.json` of each folder, and return the layout of the drives.

    Raises Refused if no folder is a MinIO drive (NotMinio), the format is unknown (UnknownFormat), the folders do not
    belong together (MixedDeployments), or more than half of an erasure set is missing (TooFewDrives).
    """
    refuse_rustfs_folders(folders)
    formats, notes = {}, []
    for folder in folders:
        try:
            formats[folder] = _read_drive_format(folder)
        except OSError as error:
            notes.append(
                f"{folder} is skipped, because it cannot be read as a MinIO drive: {describe_file_error(error)}"
            )
    if not formats:
        raise Refused("NotMinio", "; ".join(notes[:4]) or "no MinIO folder was specified")
    (first, common), *others = formats.items()
    for folder, found in others:
        if (found.format, found.id) != (common.format, common.id) or found.format == "fs":
            raise Refused("MixedDeployments", f"{first} and {folder} belong to different installations of MinIO")
    if common.format == "fs":
        return Layout("fs", common.id, ((first,),), notes=tuple(notes))
    by_id: dict[str, Path] = {}
    for folder, found in formats.items():
        if (twin := by_id.setdefault(found.xl.this, folder)) != folder:
            raise Refused(
                "MixedDeployments", f"{twin} and {folder} are copies of the same drive; specify only one of them"
            )
    pools = _distinct_pools([found.xl.sets for found in formats.values()])
    sets = tuple(tuple(map(by_id.get, ids)) for pool in pools for ids in pool)
    healing = frozenset(filter(_is_drive_healing, formats))
    notes += [f"MinIO has not finished healing {folder}" for folder in sorted(healing)]
    for number, one in enumerate(sets, 1):
        if 2 * (count := len({*one} - {None, *healing})) < len(one):
            message = (
                f"MinIO's erasure set {number} has {len(one)} drives, but the given folders include only {count} "
                "usable drives; at least half are required"
            )
            raise Refused("TooFewDrives", "; ".join([message, *notes[:4]]))
    return Layout(common.format, common.id, sets, len(pools), healing, tuple(notes))


def _distinct_pools(stated: list[_Pool]) -> list[_Pool]:
    """Return the distinct pools that the drives describe. If two descriptions share a drive, one of them is damaged,
    and the more frequent description wins."""
    pools, seen = [], set[str]()
    for pool, _ in Counter(stated).most_common():
        if seen.isdisjoint(ids := {drive for one in pool for drive in one}):
            pools.append(pool)
            seen |= ids
    return pools


def _read_drive_format(folder: Path) -> _Format:
    """Read a drive's `format.json`. Raises OSError if the file is missing or damaged, and Refused (UnknownFormat) if
    its format is unknown."""
    file = folder / FORMAT_FILE
    try:
        if (raw := Drive(folder).read(FORMAT_FILE, MIB)) == CLOSED_FORMAT_CONTENT:
            raw = Drive(folder).read(ORIGINAL_FORMAT_FILE, MIB)
        found = msgspec.json.decode(raw, type=_Format)
        fields = msgspec.json.decode(raw, type=dict[str, Any])
    except UNDECODABLE as error:
        raise OSError(0, str(error)[:200], file) from None
    if (kind := (found.version, found.format, found.xl.version or found.fs.version)) not in _KNOWN_FORMATS:
        message = f"{file} has the unknown format {' '.join(kind)[:80]!r}; use `trilith import s3` on the running MinIO"
        raise Refused("UnknownFormat", message)
    if unknown := {*fields, *fields.get("xl", ()), *fields.get("fs", ())} - _FIELDS:
        advice = "use `trilith import s3` on the running server"
        raise Refused("UnknownFormat", f"{file} has the unknown field {min(unknown)[:80]!r}; {advice}")
    ids = [drive for one in found.xl.sets for drive in one]
    if found.format != "fs" and (found.xl.this not in ids or len({*ids}) < len(ids)):
        raise OSError(0, "its erasure sets do not list each drive exactly once", file)
    return found


def _is_drive_healing(folder: Path) -> bool:
    drive = Drive(folder)
    try:
        return not msgspec.msgpack.decode(drive.read(_HEALING_FILE, 16 * MIB), type=_HealingStatus).finished
    except (OSError, *UNDECODABLE):
        return drive.exists(_HEALING_FILE)
