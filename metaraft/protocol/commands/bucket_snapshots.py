"""Commands that manage the snapshots, history and snapshot schedules of a bucket. Each may be refused with
NoSuchBucket."""

from metaraft.protocol.bucket_snapshots import Schedule
from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.results import KeyErased, SnapshotAdded, TrimDone


class AddSnapshot(Command[SnapshotAdded], frozen=True, tag="add_snapshot"):
    """Create a snapshot of the current state of a bucket. Refused: InvalidLabel, SnapshotExists, TooManySnapshots."""

    bucket: str
    label: str

    level_min, heavy, grows = 3, True, True


class RemoveSnapshot(Command[Done], frozen=True, tag="remove_snapshot"):
    """Remove a snapshot. `MaintainSnapshots` later frees the versions that only this snapshot retained.

    Refused: NoSuchSnapshot; JobConflict while a job reads the snapshot.
    """

    bucket: str
    label: str

    level_min, heavy, grows = 3, True, False


class SetHistory(Command[Done], frozen=True, tag="set_history"):
    """Keep every state of a bucket for `history_ms`, starting now. 0 turns the history off.

    Refused: InvalidArgument; JobConflict if the history is turned off while a job reads from it.
    """

    bucket: str
    history_ms: int

    level_min, heavy, grows = 3, False, False


class SetSchedules(Command[Done], frozen=True, tag="set_schedules"):
    """Replace the snapshot schedules of a bucket. Snapshots that a removed schedule has created are kept.

    Refused: InvalidArgument, TooManySnapshots.
    """

    bucket: str
    schedules: tuple[Schedule, ...]

    level_min, heavy, grows = 3, True, False


class EraseKey(Command[KeyErased], frozen=True, tag="erase_key"):
    """Remove the deleted and overwritten versions of an object key from all bucket snapshots and from the bucket's
    history. Each command removes one batch, oldest first.

    Refused: InvalidKey; KeyInUse if the bucket still has a live version of the key that appears in a snapshot, or that
    is older than a deleted version. The live version must be deleted first, which object lock may forbid.

    Passing a `revision` removes only that deleted version, without these checks. This is for a version whose content is
    lost.
    """

    bucket: str
    key: str
    revision: int = 0

    level_min, heavy, grows = 3, True, False

    @property
    def changed_keys(self) -> tuple[str]:
        return (self.key,)


class MaintainSnapshots(Command[TrimDone], frozen=True, tag="tend_past"):
    """Run the snapshot maintenance that is due in a bucket: create and remove scheduled snapshots, expire old history,
    and free a batch of versions that no snapshot or history retains. Only the stored rows determine what is due, so the
    command is safe to repeat."""

    bucket: str
    epoch: int = 0

    level_min, heavy, grows = 3, True, False


type SnapshotCommand = AddSnapshot | RemoveSnapshot | SetHistory | SetSchedules | EraseKey | MaintainSnapshots
