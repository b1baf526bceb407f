"""Commands on the snapshots, the history and the schedules of a bucket. Each may be refused with NoSuchBucket."""

from metaraft.protocol.bucket_snapshots import Schedule
from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.results import Erased, SnapshotAdded, Trimmed


class AddSnapshot(Command[SnapshotAdded], frozen=True, tag="add_snapshot"):
    """Name the present state of a bucket. Refused: InvalidLabel, SnapshotExists, TooManySnapshots."""

    bucket: str
    label: str

    level_min, heavy, grows = 3, True, True


class RemoveSnapshot(Command[Done], frozen=True, tag="remove_snapshot"):
    """Remove a snapshot. `TendSnapshots` then frees what only this snapshot covered. Refused: NoSuchSnapshot;
    JobConflict while a job reads it."""

    bucket: str
    label: str

    level_min, heavy, grows = 3, True, False


class SetHistory(Command[Done], frozen=True, tag="set_history"):
    """Keep every state of a bucket for this long, from now on; 0 turns the history off. Refused: InvalidArgument;
    JobConflict for 0 while a job reads a time."""

    bucket: str
    history_ms: int

    level_min, heavy, grows = 3, False, False


class SetSchedules(Command[Done], frozen=True, tag="set_schedules"):
    """Replace the schedules of a bucket. The snapshots of a removed schedule stay. Refused: InvalidArgument,
    TooManySnapshots."""

    bucket: str
    schedules: tuple[Schedule, ...]

    level_min, heavy, grows = 3, True, False


class EraseKey(Command[Erased], frozen=True, tag="erase_key"):
    """Remove the ended versions of a key from all snapshots and from the history, a batch at a time, the oldest first.

    Refused: InvalidKey; KeyInUse if the bucket still has a version of the key that a snapshot shows, or that is older
    than an ended one. That version must be deleted first, which object lock may forbid.

    With a `revision`, only that ended version is removed, because its content is lost. Nothing is checked then.
    """

    bucket: str
    key: str
    revision: int = 0

    level_min, heavy, grows = 3, True, False

    @property
    def changed_keys(self) -> tuple[str]:
        return (self.key,)


class TendSnapshots(Command[Trimmed], frozen=True, tag="tend_past"):
    """Do what is due in a bucket: take and remove scheduled snapshots, move the history on, and free a batch of what
    nothing covers. The rows alone decide what is due, so a repetition does no harm."""

    bucket: str
    epoch: int = 0

    level_min, heavy, grows = 3, True, False


type SnapshotCommand = AddSnapshot | RemoveSnapshot | SetHistory | SetSchedules | EraseKey | TendSnapshots
