"""The plan of a takeover: how the copies are stored, and whether they fit.

A copy needs room for all data beside the files of MinIO. A move needs room for the amount by which the data
grows, and for a second copy of the largest key.

The plan also says what a takeover cannot carry over, and the one variable that accepts a loss.

The value of that variable is the number of losses that the user has seen. So a variable that stays in a compose file
accepts no greater loss.
"""

import os
import shlex
import shutil
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache, cached_property
from pathlib import Path
from typing import Self

from api.client.progress import shown
from api.migration.importing.report import Names
from api.migration.minio.server.settings import first_limits
from api.migration.minio.takeover.findings import Findings
from cluster.errors import Refused
from cluster.limits import CHUNK_BYTES, KIB, MIB, Limits
from cluster.local.takeover import JOURNAL_FILE, MINIO_NAME, hidden_clusters, outer_folder
from cluster.text import human_bytes, human_seconds, plural
from cluster.volumes import volume_of
from cluster.work_folder import INNER_NAME

_START_BYTES, _ROW_BYTES, _ROW_COPIES = 64 * MIB, KIB, 4
"""The metadata is in a database with half-filled pages, a mirror and a journal. These values give 142 MiB for 4,000
objects of 4 KiB, which took 111 MiB."""

_BLOCK_BYTES, _FILE_BYTES = 64 * KIB, 8 * KIB
"""Parity fragments are whole blocks, and each file takes some additional space."""

_BUCKETS_SHOWN = 20

VARIABLE = "TRILITH_ACCEPT_LOSSES"
KIND_VARIABLE = "TRILITH_TAKEOVER"


@dataclass(frozen=True)
class Storage:
    """Objects from 1 MiB on get the `coding`, if there is one. All others get `copies`."""

    copies: int
    coding: tuple[int, int] | None = None

    @property
    def coded(self) -> str:
        """The value of the setting `coded`."""
        return "{}+{}".format(*self.coding) if self.coding else ""

    @property
    def factor(self) -> float:
        """The bytes on all disks for one byte of a large object."""
        return sum(self.coding) / self.coding[0] if self.coding else self.copies


@dataclass(frozen=True)
class Space:
    """The bytes of one file system. A byte of content takes at most `bytes_per_byte` there."""

    folders: tuple[Path, ...]
    needed: int
    free: int
    reserve: int
    bytes_per_byte: float

    @property
    def fits(self) -> bool:
        return self.needed + self.reserve <= self.free

    def __str__(self) -> str:
        names = ", ".join(str(outer_folder(one)) for one in self.folders)
        needed, free, reserve = map(human_bytes, (self.needed, self.free, self.reserve))
        lack = "" if self.fits else f", so {human_bytes(self.needed + self.reserve - self.free)} are missing"
        return f"{needed} needed, plus a reserve of {reserve}, and {free} free in {names}{lack}"


def choose_storage(coding: tuple[int, int], disks: int, copies: int | None) -> Storage:
    """Use MinIO's `coding`, with fewer fragments if there are fewer disks, unless the user has asked for `copies`.
    Pure."""
    width = min(sum(coding), disks)
    parity = min(coding[1], width // 2)
    if copies or not parity or width < 3:
        return Storage(copies or min(disks, 3))
    return Storage(parity + 1, (width - parity, parity))


def wants_move() -> bool | None:
    """Whether the variable asks for a move; None if it is not set. Raises Refused (BadConfig) for an unknown value."""
    if (kind := os.environ.get(KIND_VARIABLE, "").strip().lower()) not in ("", "copy", "move"):
        raise Refused("BadConfig", f"{KIND_VARIABLE} is {kind!r}; it must be copy or move")
    return kind == "move" if kind else None


@dataclass(frozen=True)
class TakeoverPlan:
    """`folders` are the cluster's folders, which need not exist. With `has_copies` they have an unfinished copy, whose
    space a move frees at once on MinIO's side. All methods raise OSError."""

    findings: Findings
    folders: Sequence[Path]
    storage: Storage
    moves: bool
    has_copies: bool = False

    @classmethod
    def of(cls, findings: Findings, folders: Sequence[Path], copies: int | None, *, moves: bool) -> Self:
        return cls(findings, folders, choose_storage(findings.survey.coding, len(folders), copies), moves)

    @cached_property
    def limits(self) -> Limits:
        """The limits of the new cluster. A move takes the small reserve of a single folder if the usual reserve would
        take most of the free space."""
        usual = first_limits(len(self.folders))
        is_tight = self.moves and any(2 * one.reserve > one.free for one in self.spaces(usual))
        return first_limits(1) if is_tight else usual

    def spaces(self, limits: Limits | None = None) -> list[Space]:
        """What each file system needs, with its reserve."""
        found, storage, folders, limits = self.findings.survey, self.storage, self.folders, limits or self.limits
        small, large = self._sizes()
        rows = _ROW_COPIES * (found.objects * _ROW_BYTES + found.inline_bytes)
        of_minio = [one for one in folders if os.path.exists(outer_folder(one) / MINIO_NAME)]
        existing = {folder: next(one for one in (folder, *folder.parents) if one.exists()) for folder in folders}
        usage = {folder: shutil.disk_usage(existing[folder]) for folder in folders}
        groups = defaultdict[object, list[Path]](list)
        for folder, place in existing.items():
            groups[volume_of(place).file_system or place.stat().st_dev].append(folder)
        spaces, all_bytes = [], max(1, sum(one.total for one in usage.values()))
        for group in groups.values():
            total, _, free = usage[group[0]]
            free += sum(map(_bytes_in, group)) if self.has_copies else 0
            is_on_all = (sum(storage.coding) if storage.coding else storage.copies) >= len(folders)
            share = len(group) * (1 / len(folders) if is_on_all else total / all_bytes)
            for_small, for_large = share * small + len(group) * rows, share * large
            if self.moves:  # the small objects may need their space before the large ones free theirs, or vice versa
                freed_share = len({*group} & {*of_minio}) / max(1, len(of_minio))
                for_small = max(0, for_small - freed_share * found.freed_small)
                for_large = max(0, for_large - freed_share * found.freed_large)
                for_large += share * storage.factor * found.largest_key[0]
            reserve = max(limits.disk_reserve_bytes, limits.free_bytes_min, total * limits.free_percent_min / 100)
            needed = int(for_small + for_large) + len(group) * _START_BYTES
            spaces.append(Space(tuple(group), needed, free, int(reserve), share * max(storage.copies, storage.factor)))
        return spaces

    def _sizes(self) -> tuple[float, float]:
        """The bytes that the small and the large versions take on all disks together."""
        found, storage = self.findings.survey, self.storage
        kept = 1 - found.saved_bytes / found.bytes if "compress" in self.findings.settings and found.bytes else 1
        large, (data, parity) = found.bytes - found.small_bytes, storage.coding or (1, 0)
        chunks, padding = large // CHUNK_BYTES, -(CHUNK_BYTES // data) % _BLOCK_BYTES
        extra = parity * (chunks * padding + found.large_parts * _BLOCK_BYTES // 2)
        extra += (chunks + found.large_parts) * max(data + parity, storage.copies) * _FILE_BYTES
        return kept * (found.small_bytes - found.inline_bytes) * storage.copies, kept * large * storage.factor + extra

    def lack_of_space(self) -> str:
        """A sentence with advice if the data does not fit, or else the empty string."""
        if not (short := "; ".join(str(one) for one in self.spaces() if not one.fits)):
            return ""
        elsewhere = "free or add space, or start Trilith on other drives and run `trilith import minio FOLDER...`"
        size, key = self.findings.survey.largest_key
        if self.moves:
            why = f"The data may grow, and the largest key ({shown(key)}, {human_bytes(size)}) exists twice for a while"
            return f"the move does not fit: {short}. {why}. Either {elsewhere}"
        advice = f"A move ({KIND_VARIABLE}=move) would not fit either. So {elsewhere}"
        if all(one.fits for one in replace(self, moves=True).spaces()):
            advice = (
                f"{KIND_VARIABLE}=move fits, because it deletes MinIO's files of each key that is safe in Trilith. "
                f"That gives up putting MinIO's image back; the way back is then `trilith export s3`. Or {elsewhere}"
            )
        return f"the copy does not fit beside MinIO's files: {short}. {advice}"

    def require_space(self) -> None:
        """Raises Refused (NoRoom)."""
        if lack := self.lack_of_space():
            raise Refused("NoRoom", f"{lack}. MinIO's files are unchanged")

    @property
    def title(self) -> str:
        if self.moves:
            return "Trilith moves this data, and deletes MinIO's files of each key that is safe in Trilith:"
        return "Trilith copies this data once, and leaves MinIO's files as they are:"

    def describe(self) -> Iterator[str]:
        """The lines of the plan."""
        found, storage = self.findings.survey, self.storage
        for one in found.buckets[:_BUCKETS_SHOWN]:
            yield f"bucket    {one.name}: {plural(one.objects, 'version')}, {human_bytes(one.bytes)}"
        counts = plural(len(found.buckets), "bucket"), plural(found.objects, "version"), human_bytes(found.bytes)
        yield f"in all    {', '.join(counts)}, {plural(found.users, 'user')}"
        yield f"stored    {f'coded {storage.coded}' if storage.coding else plural(storage.copies, 'copy', 'copies')}"
        yield from (f"space     {one}" for one in self.spaces())
        yield f"time      about {human_seconds(found.seconds * (1 + self.moves) + 10)}; clients get 503 until then"


@cache
def _bytes_in(folder: Path) -> int:
    files = (os.path.join(below, name) for below, _, names in os.walk(folder) for name in names)
    return sum(os.lstat(file).st_blocks * 512 for file in files)


def refuse_partial_volume(given: Iterable[Path]) -> None:
    """Raises Refused (FolderNotEmpty) if some of MinIO's objects are in a cluster that a takeover would not use."""
    for folder in given:
        if os.path.exists(folder / JOURNAL_FILE):
            raise Refused(
                "FolderNotEmpty",
                f"a move has taken objects from {folder} into {INNER_NAME}, which is missing. Nothing was changed. Put "
                f"{INNER_NAME} back into each folder. `trilith import minio` copies the rest into another cluster. "
                f"If you have restored all of MinIO's files from a backup, delete {JOURNAL_FILE} in each folder",
            )
        for hidden in hidden_clusters(folder):
            raise Refused(
                "FolderNotEmpty",
                f"{hidden} has a cluster, whose objects a takeover of MinIO's files would not serve. Nothing was "
                f"changed. To serve that cluster from {folder}, import MinIO's remaining buckets into it, stop it, and "
                f"rename it to {folder / INNER_NAME}. To take over MinIO's files instead, move it out of {folder}",
            )


def section(title: str, lines: Iterable[str]) -> str:
    """A title with indented lines; empty without lines."""
    body = "".join(f"\n  {shown(line)}" for line in lines)
    return body and title + body


def describe_losses(losses: Names) -> str:
    """Each name with its reason; empty without losses."""
    lines, more = [f"{name}: {why}" for name, why in losses.first.items()], losses.count - len(losses.first)
    return section("cannot be carried over:", lines + [f"and {more:,} more"] * bool(more))


def require_accepted(losses: Names, *, is_moved: bool = False) -> None:
    """Raises Refused (WouldLoseData) unless the variable has at least the number of the losses."""
    given = os.environ.get(VARIABLE, "")
    if losses.count > (int(given) if given.isdecimal() else 0):
        state = (
            "All else is moved, and MinIO's files of these items stay" if is_moved else "MinIO's files are unchanged"
        )
        raise Refused(
            "WouldLoseData",
            f"{plural(losses.count, 'item')} of MinIO cannot be carried over; see above. {state}. "
            f"Remove the cause and start again, or accept this loss with {VARIABLE}={losses.count}",
        )


def require_accepted_change(fingerprint: str, folders: Sequence[Path]) -> None:
    """Raises Refused (MinioChanged) unless the variable names this state of MinIO's data."""
    if os.environ.get(VARIABLE) != (value := f"changes-{fingerprint[:8]}"):
        raise Refused(
            "MinioChanged",
            "MinIO's data has changed since the takeover, so there are two states. To serve Trilith's state without "
            f"MinIO's changes, set {VARIABLE}={value}; that is the choice if only an export has changed MinIO. To take "
            "over MinIO's state again, without all that clients have written to Trilith, move away "
            f"{shlex.join(map(str, folders))}",
        )
