"""Plans a takeover: how the copies will be stored, and whether they fit.

A copy needs enough free space for all data in addition to MinIO's files. A move needs space for the amount by which the
data grows, for the files whose removal frees nothing, and for a second copy of the largest key. Data that shrinks does
not offset data that grows, because the shrinking data may be moved last, or may turn out to be damaged.
Objects under 1 MiB grow on several drives, because they get full replicas instead of MinIO's erasure coding.

The plan also lists what a takeover cannot import. The user accepts these losses by setting an environment variable to
their number. So a variable that is left in a compose file never accepts a larger loss later.
"""

import os
import shlex
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import islice
from pathlib import Path
from typing import Self

import msgspec

from api.client.progress import escape_for_terminal
from api.migration.importing.report import ReportedItems
from api.migration.minio.drives.kept_files import KeptFiles, can_delete, find_kept_files
from api.migration.minio.drives.layout import FORMAT_FILE
from api.migration.minio.drives.survey import ContentKind, ContentTotals
from api.migration.minio.takeover.findings import MinioDataAndSettings
from cluster.disk import total_and_free_bytes
from cluster.errors import Refused
from cluster.limits import CHUNK_BYTES, KIB, MIB, Limits
from cluster.local.server_drives import measure_new_drive
from cluster.local.takeover import JOURNAL_FILE, enclosing_minio_folder, find_hidden_clusters
from cluster.planner.model import Choices, Plan, Redundancy
from cluster.planner.plan import SMALL_RESERVE, plan_takeover
from cluster.planner.space import shares_of_data
from cluster.text import human_bytes, human_seconds, plural
from cluster.volumes import volume_of_folder
from cluster.work_folder import INNER_NAME

_METADATA_BASE_BYTES, _ROW_BYTES, _ROW_COPIES = 64 * MIB, KIB, 4
"""The estimates for the size of the metadata: a fixed amount, the size of one row, and a multiplier.

The multiplier accounts for half-filled database pages, the mirror and the journal. These values predict 142 MiB for
4,000 objects of 4 KiB, which actually took 111 MiB.
"""

_BLOCK_BYTES, _FILE_BYTES = 64 * KIB, 8 * KIB
"""The estimates for storage overhead: the block size to which parity fragments are padded, and the additional space per
file."""

_RESTART_TOLERANCE_BYTES = 4 * MIB
"""How much of the space that an earlier start has used may be invisible in the sizes of its files, such as the blocks
of folders. Without this tolerance, a restart could refuse a plan that the first start has accepted."""

_LONG_DOWNTIME_S = 3600
"""The expected downtime from which the plan advises an import while MinIO keeps serving."""

_BUCKETS_SHOWN, _KEPT_SHOWN = 20, 4

ACCEPT_LOSSES_VARIABLE = "TRILITH_ACCEPT_LOSSES"
TAKEOVER_MODE_VARIABLE = "TRILITH_TAKEOVER"


@dataclass(frozen=True)
class FileSystemSpace:
    """The required, free and reserved bytes on one file system. Each byte of content takes at most `bytes_per_byte`
    bytes on that file system, and `bytes_per_large_byte` bytes if it belongs to an object of 1 MiB or more."""

    folders: tuple[Path, ...]
    needed: int
    free: int
    reserve: int
    bytes_per_byte: float
    bytes_per_large_byte: float

    @property
    def fits(self) -> bool:
        return self.needed + self.reserve <= self.free

    def __str__(self) -> str:
        names = ", ".join(str(enclosing_minio_folder(one)) for one in self.folders)
        needed, free, reserve = map(human_bytes, (self.needed, self.free, self.reserve))
        lack = "" if self.fits else f", so {human_bytes(self.needed + self.reserve - self.free)} are missing"
        return f"{needed} needed, plus a reserve of {reserve}, and {free} free in {names}{lack}"


def is_move_takeover_requested() -> bool | None:
    """Return True if TRILITH_TAKEOVER requests a move, False for a copy, and None if it is not set. Raises Refused
    (BadConfig) for any other value."""
    if (kind := os.environ.get(TAKEOVER_MODE_VARIABLE, "").strip().lower()) not in ("", "copy", "move"):
        raise Refused("BadConfig", f"{TAKEOVER_MODE_VARIABLE} is {kind!r}; it must be copy or move")
    return kind == "move" if kind else None


@dataclass(frozen=True)
class TakeoverPlan:
    """The plan for a takeover, with its space requirements.

    `folders` are the cluster's folders, which need not exist yet. `used` has the bytes that an unfinished takeover
    occupies in each folder, which count as free. `kept` lists, for each of MinIO's drives, the files that a move cannot
    free. All methods raise OSError if a drive cannot be inspected.
    """

    findings: MinioDataAndSettings
    folders: Sequence[Path]
    storage: Redundancy
    moves: bool
    used: Mapping[Path, int] = field(default_factory=dict)
    kept: Mapping[Path, KeptFiles] = field(default_factory=dict)
    choices: Choices = field(default_factory=Choices)

    @classmethod
    def from_findings(
        cls, findings: MinioDataAndSettings, folders: Sequence[Path], given: Choices, *, moves: bool
    ) -> Self:
        """Plan a takeover with the `given` choices, to which MinIO's parity is added unless they have a scheme."""
        choices = given if given.scheme else msgspec.structs.replace(given, parity=findings.parity)
        layout = plan_takeover([*map(measure_new_drive, folders)], choices)
        copy = cls(findings, folders, layout.after.default, moves=False, choices=choices)
        return copy.as_move() if moves else copy

    def as_move(self) -> Self:
        """Inspect MinIO's files, and return the plan for moving the same data."""
        layout, buckets = self.findings.layout, [one.name for one in self.findings.survey.buckets]
        kept = {one: find_kept_files(one, buckets, has_plain_files=layout.format == "fs") for one in layout.folders}
        return replace(self, moves=True, kept=kept, used={one: _folder_disk_usage(one) for one in self.folders})

    def plan_layout(self) -> Plan:
        """Return the layout of the new server, with the scheme for which the space is checked."""
        fixed = msgspec.structs.replace(self.choices, scheme=str(self.storage))
        layout = plan_takeover([*map(measure_new_drive, self.folders)], fixed, self.limits)
        return replace(layout, after=replace(layout.after, choices=self.choices))

    @cached_property
    def limits(self) -> Limits:
        """The limits of the new cluster. If MinIO's data is moved and the usual free space reserve would take most of
        the free space or would not fit, the small reserve of a single-folder server is used."""
        usual = SMALL_RESERVE if len(self.folders) == 1 else Limits()
        is_tight = self.moves and any(
            2 * one.reserve > one.free or not one.fits for one in self.space_by_file_system(usual)
        )
        return SMALL_RESERVE if is_tight else usual

    def space_by_file_system(self, limits: Limits | None = None) -> list[FileSystemSpace]:
        """Return the required, free and reserved space of each file system."""
        storage, folders, limits = self.storage, self.folders, limits or self.limits
        existing = {folder: next(one for one in (folder, *folder.parents) if one.exists()) for folder in folders}
        usage = {folder: total_and_free_bytes(existing[folder]) for folder in folders}
        groups = defaultdict[object, list[Path]](list)
        for folder, existing_path in existing.items():
            groups[volume_of_folder(existing_path).file_system or existing_path.stat().st_dev].append(folder)
        sizes = {folder: usage[folder][0] // len(group) for group in groups.values() for folder in group}
        shares = dict(zip(sizes, shares_of_data(storage, [*sizes.values()]), strict=True))
        spaces = []
        for group in groups.values():
            total, free = usage[group[0]]
            if used := sum(self.used.get(one, 0) for one in group):
                free += used + _RESTART_TOLERANCE_BYTES
            share = sum(shares[one] for one in group)
            reserve = max(limits.disk_reserve_bytes, limits.member_reserve_bytes(total))
            per_byte = share * max(storage.parity + 1, storage.overhead_factor), share * storage.overhead_factor
            spaces.append(FileSystemSpace(tuple(group), self._needed_bytes(group, share), free, reserve, *per_byte))
        return spaces

    def _needed_bytes(self, group: Sequence[Path], share: float) -> int:
        """Return the free space that the folders of one file system need, if they get `share` of all chunks."""
        found, drives = self.findings.survey, [*map(enclosing_minio_folder, group)]
        kept = [self.kept[one] for one in drives if one in self.kept]
        for_copy = 0.0
        for_move = share * self.storage.overhead_factor * found.largest_key[0]
        for_move += sum(one.bytes_by_reason.total() for one in kept)
        for kind, totals in found.contents.items():
            rows = totals.versions * _ROW_BYTES + (totals.bytes if kind.size_class == "inline" else 0)
            stored = share * self._estimate_chunk_bytes(kind, totals) + len(group) * _ROW_COPIES * rows
            for_copy += stored
            for_move += max(0, stored - totals.freed_bytes * len(kept) / max(1, len(self.kept)))
        markers = found.objects - sum(one.versions for one in found.contents.values())
        metadata = len(group) * (_METADATA_BASE_BYTES + markers * _ROW_COPIES * _ROW_BYTES)
        return int(min(for_move, for_copy) if self.moves else for_copy) + metadata

    def _estimate_chunk_bytes(self, kind: ContentKind, totals: ContentTotals) -> float:
        """Return the space that the chunks of these versions will take on all disks together."""
        storage, size = self.storage, totals.bytes
        if kind.is_compressed and not kind.is_encrypted and self.findings.settings.get("compress"):
            size = min(size, totals.stored_bytes)
        if kind.size_class != "large":
            return size * (storage.parity + 1) if kind.size_class == "small" else 0
        data, parity = storage if storage.is_coded else (1, 0)
        chunks, padding = totals.bytes // CHUNK_BYTES, -(CHUNK_BYTES // data) % _BLOCK_BYTES
        extra = parity * (chunks * padding + totals.parts * _BLOCK_BYTES // 2)
        extra += (chunks + totals.parts) * storage.width * _FILE_BYTES
        return size * storage.overhead_factor + extra

    @property
    def fits(self) -> bool:
        """Whether the data fits on every file system."""
        return all(one.fits for one in self.space_by_file_system())

    @property
    def depends_on_freed_space(self) -> bool:
        """Whether this is a move that needs the space of MinIO's files, because a copy would not fit."""
        return self.moves and not all(one.fits for one in replace(self, moves=False).space_by_file_system(self.limits))

    def find_obstacle(self) -> Refused | None:
        """Return the error that prevents the takeover, or None.

        Its code is NoRoom if the data does not fit, NothingFreed if a move would fit but for files that it cannot free,
        and BadFolder if a move cannot lock MinIO out.
        """
        for file in (drive / FORMAT_FILE for drive in self.kept):
            if not can_delete(file):
                advice = "Mount the drive for writing, and run Trilith as the user who owns MinIO's files"
                return Refused("BadFolder", f"a move must replace {file}, which this user cannot do. {advice}")
        if not (shortages := "; ".join(str(one) for one in self.space_by_file_system() if not one.fits)):
            return None
        elsewhere = "free or add space, or start Trilith on other drives and run `trilith import minio FOLDER...`"
        if not self.moves:
            advice = f"A move ({TAKEOVER_MODE_VARIABLE}=move) would not fit either. To continue, {elsewhere}"
            if (obstacle := self.as_move().find_obstacle()) is None:
                advice = (
                    f"With {TAKEOVER_MODE_VARIABLE}=move the data fits, because a move deletes MinIO's files of each "
                    "key once it is safely stored in Trilith. After a move you cannot simply switch back to MinIO's "
                    f"image, and a rollback requires `trilith export s3`. Alternatively, {elsewhere}"
                )
            elif obstacle.code != "NoRoom":
                advice = f"A move ({TAKEOVER_MODE_VARIABLE}=move) is not possible either: {obstacle.message}"
            problem = "there is not enough space to copy the data next to MinIO's files"
            return Refused("NoRoom", f"{problem}: {shortages}. {advice}")
        problem = f"there is not enough space to move the data: {shortages}"
        if replace(self, kept={drive: KeptFiles() for drive in self.kept}).fits:
            kept = escape_for_terminal("; ".join(islice(self._describe_kept_files(), _KEPT_SHOWN)))
            advice = "Delete the snapshots or links, or correct the permissions"
            return Refused(
                "NothingFreed", f"{problem}. A move cannot free {kept}. {advice}. Alternatively, {elsewhere}"
            )
        size, key = self.findings.survey.largest_key
        why = (
            f"The data may take more space in Trilith, and the largest key ({escape_for_terminal(key)}, "
            f"{human_bytes(size)}) is temporarily stored twice"
        )
        return Refused("NoRoom", f"{problem}. {why}. Either {elsewhere}")

    def _describe_kept_files(self) -> Iterator[str]:
        return (phrase for one in self.kept.values() for phrase in one.describe())

    @property
    def title(self) -> str:
        if self.moves:
            return "Trilith moves this data, and deletes MinIO's files of each key once it is safely stored:"
        return "Trilith copies this data once, and leaves MinIO's files unchanged:"

    def describe(self) -> Iterator[str]:
        """Yield the lines of the printed plan."""
        found, storage = self.findings.survey, self.storage
        for one in found.buckets[:_BUCKETS_SHOWN]:
            yield f"bucket    {one.name}: {plural(one.objects, 'version')}, {human_bytes(one.bytes)}"
        counts = plural(len(found.buckets), "bucket"), plural(found.objects, "version"), human_bytes(found.bytes)
        yield f"total     {', '.join(counts)}, {plural(found.users, 'user')}"
        yield f"stored    {f'erasure-coded {storage}' if storage.is_coded else storage.describe()}"
        yield from (f"space     {one}" for one in self.space_by_file_system())
        yield from (f"not freed {phrase}" for phrase in self._describe_kept_files())
        if (
            hidden := [str(drive) for drive, one in self.kept.items() if one.unverified]
        ) and self.depends_on_freed_space:
            yield f"snapshots are not visible in {', '.join(hidden)}; the move tests for them before it locks MinIO out"
        yield from self._describe_downtime()

    def _describe_downtime(self) -> Iterator[str]:
        found = self.findings.survey
        kinds = (False, True) if found.has_hard_drives is None else (found.has_hard_drives,)
        times_s = {kind: found.estimate_import_s(on_hard_drives=kind) * (1 + self.moves) + 10 for kind in kinds}
        texts = (human_seconds(seconds) + " on hard drives" * kind for kind, seconds in times_s.items())
        yield f"time      about {', or '.join(texts)}; clients get 503 until then"
        if max(times_s.values()) >= _LONG_DOWNTIME_S:
            yield (
                "advice    to avoid this downtime, keep MinIO running, start Trilith on other folders, and copy with "
                "`trilith import s3 URL --follow`"
            )


def _folder_disk_usage(folder: Path) -> int:
    files = (os.path.join(below, name) for below, _, names in os.walk(folder) for name in names)
    return sum(os.lstat(file).st_blocks * 512 for file in files)


def require_no_objects_in_other_cluster(given: Iterable[Path]) -> None:
    """Check that the folders contain all of MinIO's objects. Raises Refused (FolderNotEmpty) if some objects are in a
    Trilith cluster that the takeover would not use."""
    for folder in given:
        if os.path.exists(folder / JOURNAL_FILE):
            raise Refused(
                "FolderNotEmpty",
                f"an earlier takeover moved objects from {folder} into {INNER_NAME}, which is missing. Nothing was "
                f"changed. Put {INNER_NAME} back into each folder, or copy the remaining objects into another cluster "
                "with `trilith import minio`. If you have restored all of MinIO's files from a backup, "
                f"delete {JOURNAL_FILE} in each folder",
            )
        for hidden in find_hidden_clusters(folder):
            raise Refused(
                "FolderNotEmpty",
                f"{hidden} contains a Trilith cluster, whose objects would not be served after a takeover of MinIO's "
                f"files. Nothing was changed. To serve that cluster from {folder}, import MinIO's remaining buckets "
                f"into it, stop it, and rename it to {folder / INNER_NAME}. To take over MinIO's files instead, "
                f"move it out of {folder}",
            )


def format_section(title: str, lines: Iterable[str]) -> str:
    """Return a title followed by indented lines, or an empty string if there are no lines."""
    body = "".join(f"\n  {escape_for_terminal(line)}" for line in lines)
    return body and title + body


def describe_losses(losses: ReportedItems) -> str:
    """Return a report section that lists each item that cannot be imported, with the reason. Return an empty string if
    there are none."""
    lines, more = [f"{name}: {why}" for name, why in losses.first.items()], losses.count - len(losses.first)
    return format_section("cannot be carried over:", lines + [f"and {more:,} more"] * bool(more))


def accepted_loss_count() -> int:
    """Return the number of MinIO's items whose loss the user has accepted."""
    given = os.environ.get(ACCEPT_LOSSES_VARIABLE, "")
    return int(given) if given.isdecimal() else 0


def require_losses_accepted(losses: ReportedItems, *, is_moved: bool = False) -> None:
    """Check that the user has accepted that some of MinIO's items cannot be imported. Raises Refused (WouldLoseData)
    unless TRILITH_ACCEPT_LOSSES is at least their number."""
    if losses.count > accepted_loss_count():
        state = (
            "Everything else has been moved, and MinIO's files of these items are kept"
            if is_moved
            else "MinIO's files are unchanged"
        )
        raise Refused(
            "WouldLoseData",
            f"{plural(losses.count, 'item')} of MinIO cannot be carried over; see the list above. {state}. "
            f"Fix the cause and start again, or accept this loss by setting {ACCEPT_LOSSES_VARIABLE}={losses.count}",
        )


def require_minio_changes_accepted(fingerprint: str, folders: Sequence[Path]) -> None:
    """Check that the user has agreed to ignore the changes that MinIO made to its data since the takeover. Raises
    Refused (MinioChanged) unless TRILITH_ACCEPT_LOSSES matches the given fingerprint (a hash of MinIO's data)."""
    if os.environ.get(ACCEPT_LOSSES_VARIABLE) != (value := f"changes-{fingerprint[:8]}"):
        raise Refused(
            "MinioChanged",
            "MinIO's data has changed since the takeover, so MinIO and Trilith have diverged. To keep serving "
            f"Trilith's data and ignore MinIO's changes, set {ACCEPT_LOSSES_VARIABLE}={value}; choose this if only an "
            "export has changed MinIO. To take over MinIO's data again and discard everything that clients have "
            f"written to Trilith, move away {shlex.join(map(str, folders))}",
        )
