"""Refuses changes that only one drive would store, while the host has a second drive. Does no I/O.

The rule applies to a member whose drive has a majority of the voters, from its first mirror on another drive on.

* While that mirror is damaged, is moving to another drive or has no space, the member accepts only deletes and the
  commands that manage disks, hosts and fences. The operator needs these to get a mirror again.
* A drive that has failed is not a second drive. If no other drive works, the member continues alone, except on a
  server with two drives (`metaraft.mirror.pair`).
"""

from contextlib import suppress

import msgspec

from cluster.errors import UNDECODABLE, Unavailable
from metaraft.mirror.active import ActiveMirrors
from metaraft.mirror.drive import MirrorDrive
from metaraft.mirror.host import MirrorHost
from metaraft.mirror.pair_keeper import PairKeeper
from metaraft.mirror.renewal import describe_drive_problem
from metaraft.mirror.synchronous import SynchronousMirror
from metaraft.protocol.commands import (
    backups,
    bucket_snapshots,
    buckets,
    chunks,
    classes,
    disks,
    edges,
    feeds,
    lifecycle,
    node_keys,
    objects,
    sign_outs,
    standbys,
    steward,
    transactions,
    uploads,
)
from metaraft.protocol.envelope import Envelope
from metaraft.protocol.iam import commands as iam

_DELETES = (
    *(objects.DeleteObject, objects.DeleteObjects, buckets.DeleteBucket, uploads.AbortUpload, lifecycle.ApplyExpiries),
    *(bucket_snapshots.RemoveSnapshot, bucket_snapshots.MaintainSnapshots, bucket_snapshots.SetHistory, feeds.TrimFeed),
    *(iam.RemoveAccessKey, iam.RemoveUser, iam.DeleteEntity, sign_outs.SignOut),
    *(chunks.ReleaseChunkReferences, chunks.MarkGarbage, chunks.DropGarbage, chunks.DropSurplusReplicas),
)
_DISKS_AND_HOSTS = (
    *(
        disks.RegisterDisk,
        disks.ChangeDisk,
        disks.ReplaceDisk,
        disks.RemoveDisk,
        disks.RecordDiskDown,
        disks.RenameZone,
    ),
    *(chunks.AddHolders, chunks.DropHolder, chunks.ConvertChunks, buckets.SetScheme, classes.SetClassDisks),
    *(node_keys.SetHostState, node_keys.SetRegistry, node_keys.SetSharedFiles),
)
# A fenced cluster refuses deletes. So whatever ends a fence must pass too, or else nothing could free the space.
_FENCES = (standbys.FenceCluster, standbys.LiftFence, standbys.RemoveStandby)
_BOOKKEEPING = (
    *(steward.AcquireLease, steward.RenewShare, steward.Touch, steward.ReserveRateLimitTime, steward.RaiseLevel),
    *(steward.ReportRepair, steward.ReportSlices, steward.RecordUnderReplicated, steward.ResumeCluster),
    *(backups.StartBackup, backups.ReportBackup, edges.ReportEdge, standbys.ReportStandby),
)
_ALLOWED = frozenset[type]((*_DELETES, *_DISKS_AND_HOSTS, *_FENCES, *_BOOKKEEPING))

_decode_envelope = msgspec.msgpack.Decoder(Envelope).decode


class SecondDriveRule:
    """Applies the rule to one member. `has_had_mirror` is true if it is known to have had a mirror on another drive."""

    def __init__(
        self,
        host: MirrorHost,
        active: ActiveMirrors,
        pairing: PairKeeper,
        synchronous: SynchronousMirror,
        *,
        has_had_mirror: bool,
    ) -> None:
        self._host = host
        self._active = active
        self._pairing = pairing
        self._synchronous = synchronous
        self._has_had_mirror = has_had_mirror
        self.applies = has_had_mirror or not host.has_read_drives
        """False if the rule is sure to refuse nothing, which saves the calls for each command."""

    def record_mirrors(self) -> None:
        """Notice a mirror on another drive, after a scan or a change of the current mirror."""
        host = self._host
        self._has_had_mirror |= self._has_current_mirror or any(
            host.is_own_mirror(folder) and not (folder.is_partial or host.is_members_own_drive(drive))
            for drive in host.drives.values()
            for folder in drive.known_mirror_folders
        )
        self.applies = self._has_had_mirror or not host.has_read_drives

    def working_drives(self) -> list[MirrorDrive]:
        """Return the other drives that work and are in use, even if they are full."""
        host = self._host
        return [
            one
            for one in host.drives.values()
            if host.may_store_mirror(one) and not host.is_members_own_drive(one) and host.disk_state(one) == "active"
            if one.works or one.name == self._pairing.layout.mirror_disk
        ]

    def refusal(self) -> Unavailable | None:
        """Return the error for a change that needs two drives, or None if the member may accept it."""
        host = self._host
        if not self.applies or self._has_current_mirror:
            return None
        if not (host.config.mirror.enabled and self._synchronous.is_majority_on_one_drive):
            return None
        if host.has_read_drives:
            if not (self._has_had_mirror and (drives := self.working_drives())):
                return None
            if self._active.job is None and all(map(self._is_full, drives)):
                return Unavailable(
                    "NoSpace",
                    f"a change must be stored on two drives, but {drives[0].name} has no space for the mirror of the "
                    "metadata; delete objects, or add a drive",
                )
        # Clients of all releases retry after this code.
        return Unavailable("NotLeader", "changes wait until a second drive has a mirror of the metadata")

    def check_command(self, body: bytes) -> Unavailable | None:
        """Return the error for an encoded command, or None if the member may accept it."""
        if (refusal := self.refusal()) is not None:
            with suppress(*UNDECODABLE):  # the queue of proposals refuses an invalid command
                return None if _is_allowed(_decode_envelope(body).command) else refusal
        return None

    @property
    def _has_current_mirror(self) -> bool:
        return (mirror := self._active.current) is not None and not self._host.is_members_own_drive(mirror.drive)

    def _is_full(self, drive: MirrorDrive) -> bool:
        return drive.is_full or (drive.is_usable and bool(describe_drive_problem(self._host, drive, for_base=True)))


def _is_allowed(command: object) -> bool:
    if isinstance(command, transactions.Transact):  # `trilith rm -r` deletes in transactions
        return all(isinstance(one, objects.DeleteObject | transactions.CheckObject) for one in command.operations)
    return type(command) in _ALLOWED
