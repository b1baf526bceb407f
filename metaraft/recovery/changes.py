"""Describes the commands in a log for people, who may have to repeat them after a loss. Does no I/O."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec

from cluster.errors import UNDECODABLE
from metaraft.protocol.commands import buckets, chunks, disks, edges, named_keys, node_keys, objects, standbys, steward
from metaraft.protocol.commands.sign_outs import SignOut
from metaraft.protocol.commands.transactions import Transact
from metaraft.protocol.envelope import Batch, Envelope
from metaraft.protocol.iam import commands as iam
from metaraft.protocol.iam.model import BUCKET_ACL, BUCKET_OWNERSHIP, BUCKET_POLICY, BUCKET_PUBLIC_ACCESS_BLOCK
from metaraft.raft.log import Entry
from metaraft.raft.membership import is_command_batch

_BACKGROUND_COMMANDS = (
    chunks.AddHolders,
    disks.RegisterDisk,
    edges.ReportEdge,
    standbys.ReportStandby,
    node_keys.SetHostState,
    node_keys.SetRegistry,
    node_keys.SetSharedFiles,
    iam.ReportKeyUse,
    steward.AcquireLease,
    steward.RenewShare,
    steward.Touch,
)
"""The background commands that even an idle cluster commits, in addition to its steward's commands. They are not
reported as changes."""

_ACCESS_COMMANDS = (
    edges.RemoveEdge,
    named_keys.ChangeNamedKey,
    named_keys.RemoveNamedKey,
    named_keys.RotateNamedKey,
    objects.SetAcl,
    SignOut,
)
_ACCESS_SETTINGS = (BUCKET_ACL, BUCKET_OWNERSHIP, BUCKET_POLICY, BUCKET_PUBLIC_ACCESS_BLOCK)

_NAMING_FIELDS = ("entity", "user", "group", "role", "policy", "name", "access_key")

_decode_batch = msgspec.msgpack.Decoder(Batch).decode
_decode_envelope = msgspec.msgpack.Decoder(Envelope).decode


class Change(NamedTuple):
    """A command of a client or an operator, with the index of its log entry."""

    entry: int
    text: str
    affects_access: bool


class ChangeLister:
    """Lists the changes in consecutive parts of a log, without the commands that a fenced cluster has refused.

    `is_fenced` is the state before the first entry.
    """

    def __init__(self, *, is_fenced: bool = False) -> None:
        self._is_fenced = is_fenced
        self._given_up: dict[str, int] = {}  # the last handover that each standby has given up

    def list(self, entries: Iterable[Entry]) -> Iterator[Change]:
        """Describe each command by its type, and by what it changes."""
        for entry in (one for one in entries if is_command_batch(one.data)):
            for envelope in _decode_batch(entry.data).envelopes:
                try:
                    command = _decode_envelope(envelope).command
                except UNDECODABLE:
                    yield Change(entry.index, "an unknown command of a later Trilith release", affects_access=True)
                    continue
                if isinstance(command, standbys.FenceCluster):
                    self._is_fenced |= not 0 < command.handover <= self._given_up.get(command.name, 0)
                elif isinstance(command, standbys.LiftFence):
                    self._is_fenced = False
                    self._given_up[command.name] = max(command.handover, self._given_up.get(command.name, 0))
                elif isinstance(command, standbys.RemoveStandby) and command.unfences:
                    self._is_fenced = False
                elif not (self._is_fenced or isinstance(command, _BACKGROUND_COMMANDS) or _has_epoch(command)):
                    yield Change(entry.index, _describe(command), affects_access(command))


def affects_access(command: object) -> bool:
    """Return whether a command changes users, keys or policies."""
    if isinstance(command, buckets.SetBucketSetting):
        return command.name in _ACCESS_SETTINGS
    if type(command).__module__ == iam.__name__:
        return not isinstance(command, iam.ReportKeyUse)
    return isinstance(command, _ACCESS_COMMANDS)


def _has_epoch(command: object) -> bool:
    return bool(getattr(command, "epoch", 0))


def _describe(command: object) -> str:
    kind = type(command).__name__
    match command:
        case Transact():
            return f"{kind} {', '.join(map(_describe, command.operations))}".rstrip()
        case objects.DeleteObjects():
            return f"{kind} {', '.join(f'{command.bucket}/{key}' for key in command.changed_keys)}".rstrip()
        case buckets.SetBucketSetting():
            return f"{kind} {command.bucket} {command.name}"
        case iam.AttachPolicy():
            return f"{kind if command.attached else 'DetachPolicy'} {command.entity.name} {command.policy.name}"
        case _:
            return f"{kind} {_describe_subject(command)}".rstrip()


def _describe_subject(command: object) -> str:
    """Return the bucket and the key that a command changes, or else the names of its users, groups and the like."""
    if path := [text for name in ("bucket", "key") if isinstance(text := getattr(command, name, None), str)]:
        return "/".join(path)
    fields = [getattr(command, name, "") for name in _NAMING_FIELDS]
    fields.append(getattr(getattr(command, "key", None), "user", ""))
    names = (one if isinstance(one, str) else getattr(one, "name", "") for one in fields)
    return " ".join(dict.fromkeys(filter(None, names)))
