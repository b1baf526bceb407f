"""Salvages damaged metadata on this host, and describes what was lost and which access was blocked as a precaution.

All functions block.
"""

import shlex
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from api.client.progress import escape_for_terminal
from api.core.access.principal import account_id
from api.core.operations.lifecycle.configuration import Configuration
from api.host.recovery.surviving_files import SurvivingFiles
from chunkd.store.contents import list_replicas
from cluster.config import Config
from cluster.errors import Corrupt
from cluster.local.hints import trilith_executable
from cluster.local.setup import decode_host_config_backup
from metaraft.protocol.model import Disk
from metaraft.protocol.originals import version_id
from metaraft.rebuild.logs import LogPosition
from metaraft.recovery.newest import rebuild_metadata_from_sources
from metaraft.recovery.salvage.findings import DENY_ALL_POLICY_NAME, BlockedFinding, LossFinding, RecoveryHostInfo
from metaraft.recovery.salvage.merge import salvage
from metaraft.recovery.salvage.objects import LOST_AND_FOUND_OWNER
from metaraft.recovery.sources import MetadataSource

LOSSES_FILE = "losses.txt"

_LINES_PER_KIND_MAX = 10
"""The maximum number of lines of each kind in the printed report. The losses file has all lines."""


@dataclass
class MetadataSalvageLosses:
    """What was lost, or blocked as a precaution, when damaged metadata was salvaged: the number of cases of each kind,
    and the first report `lines`."""

    counts: Counter[str] = field(default_factory=Counter)
    lines: list[str] = field(default_factory=list)


def rebuild_newest_metadata(
    found: SurvivingFiles, sources: Sequence[MetadataSource], setup: bytes, root: str, file: Path
) -> MetadataSalvageLosses:
    """Rebuild the newest metadata state into a backup file, and write `LOSSES_FILE` beside it if rows were lost.

    `root` is the name of the root user, if it is known. The errors of `salvage` propagate.
    """
    losses, intact_position, listing = MetadataSalvageLosses(), None, file.with_name(LOSSES_FILE)
    with suppress(Corrupt):
        manifest = rebuild_metadata_from_sources(sources, setup, file)
        intact_position = LogPosition(manifest.term, manifest.index)
    if intact_position is not None and all(one.start is not None for one in sources):
        return losses
    with listing.open("w", encoding="utf-8") as target:

        def report(one: LossFinding | BlockedFinding) -> None:
            kind, line = (
                ("lost", _describe_lost_metadata(one))
                if isinstance(one, LossFinding)
                else (one.kind, _describe_blocked_access(one, found.folder, root))
            )
            target.write(f"{escape_for_terminal(line)}\n")
            losses.counts[kind] += 1
            if losses.counts[kind] <= _LINES_PER_KIND_MAX:
                losses.lines.append(escape_for_terminal(line))

        old = decode_host_config_backup(setup)
        config = old.config if old and old.config.cluster_id == sources[0].cluster_id else None
        salvage(sources, setup, file, _salvage_context(found, config, root), report, beyond=intact_position)
    if not losses.counts:
        listing.unlink()
    return losses


def _salvage_context(found: SurvivingFiles, config: Config | None, root: str) -> RecoveryHostInfo:
    def all_replicas() -> Iterator[tuple[bytes, bytes]]:
        for folder, disk in found.disks.items():
            with suppress(OSError):  # the object count treats the unread chunks as missing
                usable = (one for one in list_replicas(folder) if one.state in ("live", "trashed"))
                yield from ((bytes.fromhex(disk.disk_id), one.name[1]) for one in usable)

    nodes, disks = config.chunkd if config else (), []
    for folder, disk in found.disks.items():
        own = (one for one in nodes if one.disk_id == disk.disk_id or found.folder / one.directory == folder)
        node, name = next(own, None), f"chunk-{disk.disk_id[:8]}"
        name_zone_weight = (node.name, node.zone, node.weight) if node else (name, name, 100)
        disks.append(Disk(bytes.fromhex(disk.disk_id), *name_zone_weight))
    copies, level = (config.copies, config.founding_level) if config else (min(3, len(disks) or 1), 0)
    return RecoveryHostInfo(root or LOST_AND_FOUND_OWNER, copies, level, tuple(disks), all_replicas, int(time.time()))


def _describe_lost_metadata(one: LossFinding) -> str:
    in_bucket = f" in the bucket {one.bucket}" if one.bucket else ""
    if one.first and one.first == one.last:
        return f"lost: {one.what}{in_bucket} with the name {one.first!r}"
    limits = f" from {one.first!r}" * bool(one.first) + f" up to {one.last!r}" * bool(one.last)
    return f"{'lost' if one.is_certain else 'lost, if there were others'}: {one.what}{in_bucket}{limits}"


def _describe_blocked_access(one: BlockedFinding, folder: Path, root: str) -> str:
    if one.kind == "copy":
        version = version_id(one.revision, null=False, stored_id="")
        command = _format_command(folder, "cp", f"s3://{one.name}", f"s3://{one.previous}", "--version-id", version)
        return f"set aside: {one.name}, because {one.reason}. If it is the right object, copy it back: {command}"
    if one.kind == "lifecycle":
        command = _format_command(folder, "lifecycle", "set", one.name, "FILE")
        return (
            f"removed: the lifecycle rules of the bucket {one.name}, because {one.reason}. After a review of those, "
            f"run {command} with the rules: {_lifecycle_rules_as_json(one.rules)}"
        )
    policy = f". Its policy was: {one.previous.translate({9: ' ', 10: ' ', 13: ' '})}" if one.previous else ""
    return (
        f"closed: {one.kind} {one.name}, because {one.reason}. To open: "
        f"{_command_to_restore_access(one, folder, root)}{policy}"
    )


def _lifecycle_rules_as_json(stored: bytes) -> str:
    try:
        return msgspec.json.encode(msgspec.msgpack.decode(stored, type=Configuration)).decode()
    except msgspec.DecodeError:
        return "they are unreadable"


def _command_to_restore_access(one: BlockedFinding, folder: Path, root: str) -> str:
    policies = f"arn:aws:iam::{account_id(one.account)}:policy"
    match one.kind:
        case "bucket":
            words = ["policy", "set", one.name, "FILE"] if one.previous else ["policy", "remove", one.name]
        case "object":
            words = ["rm", one.name, "--version-id", version_id(one.revision, null=False, stored_id="")]
        case "clock":
            words = ["clock", "--confirm"]
        case "key":
            words = ["kms", "enable", one.name]
        case "user" | "group" if root in ("", one.account):
            words = ["policy", "detach", DENY_ALL_POLICY_NAME, f"--{one.kind}", one.name]
        case "policy" if root in ("", one.account):
            words = ["policy", "add", one.name, "FILE", "--force"]
        case "policy":
            options = f"--policy-arn {policies}/{one.name} --policy-document file://FILE --set-as-default"
            return f"`aws iam create-policy-version {options}`, as the root user of its account"
        case "user" | "group" | "role":
            options = f"--{one.kind}-name {one.name} --policy-arn {policies}/{DENY_ALL_POLICY_NAME}"
            return f"`aws iam detach-{one.kind}-policy {options}`, as the root user of its account"
        case _:
            return "sign in again"
    return _format_command(folder, *words)


def _format_command(folder: Path, *words: str) -> str:
    return f"`{trilith_executable()} {shlex.join((*words, '--dir', str(folder)))}`"
