"""Classifies Raft log entries by how urgently they must be written to a metadata mirror. Does no I/O."""

from enum import IntEnum

import msgspec

from cluster.errors import UNDECODABLE
from metaraft.protocol.commands import bucket_snapshots, chunks, edges, named_keys, rewrites, standbys, steward
from metaraft.protocol.iam import commands as iam
from metaraft.raft.membership import MEMBERSHIP_CHANGE_PREFIX, is_command_batch


class EntryEffect(IntEnum):
    ROUTINE = 0
    """The entry has only lease renewals, clock updates and other commands that an idle cluster repeats. A recovery does
    not need it."""
    CHANGES = 1
    ERASES = 2
    """The log entry erases data, such as an encryption key. The mirror still contains that data until its next full
    copy of the database (its base) is written."""


_ROUTINE = (
    steward.AcquireLease,
    steward.RenewShare,
    steward.ReserveRateLimitTime,
    steward.Touch,
    steward.ReportRepair,
    steward.ReportSlices,
    steward.RecordUnderReplicated,
    chunks.ReleaseChunkReferences,
    chunks.MarkGarbage,
    edges.ReportEdge,
    standbys.ReportStandby,
)
_ERASING = (
    bucket_snapshots.EraseKey,
    named_keys.RemoveNamedKey,
    named_keys.RotateNamedKey,
    named_keys.ResealNamedKey,
    named_keys.RewrapKeys,
    named_keys.SetObjectKey,
    iam.RemoveAccessKey,
    iam.RemoveUser,
    iam.ReplaceSealedSecrets,
)
_EFFECTS = {one.__struct_config__.tag: EntryEffect.ROUTINE for one in _ROUTINE} | {
    one.__struct_config__.tag: EntryEffect.ERASES for one in _ERASING
}
_REWRITE = rewrites.Rewrite.__struct_config__.tag


class _CommandPrefix(msgspec.Struct, gc=False):
    type: str
    encryption: object = None


class _EnvelopePrefix(msgspec.Struct, array_like=True, gc=False):
    """The first fields of an `Envelope`. The decoder skips all other fields, and most of the command."""

    version: int
    space: int
    key: bytes
    not_after_ms: int
    command: _CommandPrefix


class _BatchPrefix(msgspec.Struct, array_like=True, gc=False):
    state_time_ms: int
    envelopes: tuple[_EnvelopePrefix, ...]


_decode = msgspec.msgpack.Decoder(_BatchPrefix).decode


def classify_log_entry_effect(entry: bytes) -> EntryEffect:
    """Return the strongest effect that any command in a log entry has on the metadata mirror, whether or not the state
    machine refuses the command."""
    if not is_command_batch(entry):
        return EntryEffect.CHANGES if entry[:1] == MEMBERSHIP_CHANGE_PREFIX else EntryEffect.ROUTINE
    try:
        return max([_classify_command(one.command) for one in _decode(entry).envelopes], default=EntryEffect.ROUTINE)
    except UNDECODABLE:
        return EntryEffect.CHANGES


def _classify_command(command: _CommandPrefix) -> EntryEffect:
    if command.type == _REWRITE and command.encryption is not None:
        return EntryEffect.ERASES
    return _EFFECTS.get(command.type, EntryEffect.CHANGES)
