"""The plan of a takeover: how the copies are stored, and whether they fit beside the files of MinIO.

The plan also says what a takeover cannot carry over, and the one variable that accepts a loss.

The value of that variable is the number of losses that the user has seen. So a variable that stays in a compose file
accepts no greater loss.
"""

import os
import shlex
import shutil
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from api.client.progress import shown
from api.importing.report import Names
from api.minio.drives.survey import Survey
from cluster.errors import Refused
from cluster.limits import KIB, MIB, Limits
from cluster.local.takeover import outer_folder
from cluster.text import human_bytes, human_seconds, plural
from cluster.volumes import volume_of

_START_BYTES, _ROW_BYTES, _ROW_COPIES = 64 * MIB, KIB, 4
"""The metadata is in a database with half-filled pages, a mirror and a journal. These values give 142 MiB for 4,000
objects of 4 KiB, which took 111 MiB."""

_PADDING = 1.05
"""Fragments are cut at multiples of 64 KiB."""

_BUCKETS_SHOWN = 20

VARIABLE = "TRILITH_ACCEPT_LOSSES"


@dataclass(frozen=True)
class Storage:
    """Objects from 1 MiB on get the `coding`, if there is one. All others get `copies`."""

    copies: int
    coding: tuple[int, int] | None = None

    @property
    def coded(self) -> str:
        """The value of the setting `coded`."""
        return "{}+{}".format(*self.coding) if self.coding else ""


@dataclass(frozen=True)
class Space:
    """The bytes of one file system."""

    folders: tuple[Path, ...]
    needed: int
    free: int
    reserve: int

    def __str__(self) -> str:
        names = ", ".join(str(outer_folder(one)) for one in self.folders)
        needed, free, reserve = map(human_bytes, (self.needed, self.free, self.reserve))
        return f"{needed} needed and {free} free in {names}, where {reserve} must stay free"


def choose_storage(coding: tuple[int, int], disks: int, copies: int | None) -> Storage:
    """Use MinIO's `coding`, with fewer fragments if there are fewer disks, unless the user has asked for `copies`.
    Pure."""
    width = min(sum(coding), disks)
    parity = min(coding[1], width // 2)
    if copies or not parity or width < 3:
        return Storage(copies or min(disks, 3))
    return Storage(parity + 1, (width - parity, parity))


def measure_space(
    found: Survey, storage: Storage, folders: Sequence[Path], limits: Limits, *, compresses: bool
) -> list[Space]:
    """What each file system needs, with its reserve. The folders need not exist. Raises OSError."""
    kept = 1 - found.saved_bytes / found.bytes if compresses and found.bytes else 1
    factor = _PADDING * sum(storage.coding) / storage.coding[0] if storage.coding else storage.copies
    content = (found.bytes - found.small_bytes) * factor + (found.small_bytes - found.inline_bytes) * storage.copies
    metadata = _START_BYTES + _ROW_COPIES * (found.objects * _ROW_BYTES + found.inline_bytes)
    existing = {folder: next(one for one in (folder, *folder.parents) if one.exists()) for folder in folders}
    usage = {folder: shutil.disk_usage(existing[folder]) for folder in folders}
    groups = defaultdict[object, list[Path]](list)
    for folder, place in existing.items():
        groups[volume_of(place).file_system or place.stat().st_dev].append(folder)
    spaces = []
    for group in groups.values():
        total, _, free = usage[group[0]]
        is_on_all = (sum(storage.coding) if storage.coding else storage.copies) >= len(folders)
        share = 1 / len(folders) if is_on_all else total / max(1, sum(one.total for one in usage.values()))
        reserve = max(limits.disk_reserve_bytes, limits.free_bytes_min, total * limits.free_percent_min / 100)
        spaces.append(Space(tuple(group), int(len(group) * (share * kept * content + metadata)), free, int(reserve)))
    return spaces


def require_space(spaces: Sequence[Space]) -> None:
    """Raises Refused (NoRoom)."""
    if short := [str(one) for one in spaces if one.needed + one.reserve > one.free]:
        raise Refused(
            "NoRoom",
            f"the copy does not fit beside MinIO's files: {'; '.join(short)}. Nothing was changed. Enlarge the volume, "
            "or start Trilith on other drives and run `trilith import minio FOLDER...`",
        )


def describe(found: Survey, storage: Storage, spaces: Sequence[Space]) -> Iterator[str]:
    """The lines of the plan."""
    for one in found.buckets[:_BUCKETS_SHOWN]:
        yield f"bucket    {one.name}: {plural(one.objects, 'version')}, {human_bytes(one.bytes)}"
    counts = plural(len(found.buckets), "bucket"), plural(found.objects, "version"), human_bytes(found.bytes)
    yield f"in all    {', '.join(counts)}, {plural(found.users, 'user')}"
    yield f"stored    {f'coded {storage.coded}' if storage.coding else plural(storage.copies, 'copy', 'copies')}"
    yield from (f"space     {one}" for one in spaces)
    yield f"time      about {human_seconds(found.seconds + 10)}; clients get 503 until then"


def section(title: str, lines: Iterable[str]) -> str:
    """A title with indented lines; empty without lines."""
    body = "".join(f"\n  {shown(line)}" for line in lines)
    return body and title + body


def describe_losses(losses: Names) -> str:
    """Each name with its reason; empty without losses."""
    lines, more = [f"{name}: {why}" for name, why in losses.first.items()], losses.count - len(losses.first)
    return section("cannot be carried over:", lines + [f"and {more:,} more"] * bool(more))


def require_accepted(losses: Names) -> None:
    """Raises Refused (WouldLoseData) unless the variable has at least the number of the losses."""
    given = os.environ.get(VARIABLE, "")
    if losses.count > (int(given) if given.isdecimal() else 0):
        raise Refused(
            "WouldLoseData",
            f"{plural(losses.count, 'item')} of MinIO cannot be carried over; see above. MinIO's files are unchanged. "
            f"Remove the cause and start again, or accept this loss with {VARIABLE}={losses.count}",
        )


def require_accepted_change(fingerprint: str, folders: Sequence[Path]) -> None:
    """Raises Refused (MinioChanged) unless the variable names this state of MinIO's data."""
    if os.environ.get(VARIABLE) != (value := f"changes-{fingerprint[:8]}"):
        raise Refused(
            "MinioChanged",
            "MinIO's data has changed since the takeover, so there are two states. To serve Trilith's state without "
            f"MinIO's changes, set {VARIABLE}={value}. To take over MinIO's state again, without all that clients "
            f"have written to Trilith, move away {shlex.join(map(str, folders))}",
        )
