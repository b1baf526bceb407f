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

from api.client.progress import shown
from api.core.access.principal import account_id
from api.host.recovery.surviving_files import Remains
from chunkd.store.contents import replicas
from cluster.config import Config
from cluster.errors import Corrupt
from cluster.local.hints import program
from cluster.local.setup import unpack_setup
from metaraft.protocol.model import Disk
from metaraft.protocol.originals import version_id
from metaraft.rebuild.logs import LogPosition
from metaraft.recovery.newest import rebuild
from metaraft.recovery.salvage.findings import CLOSING_POLICY, Closed, Lost, Surroundings
from metaraft.recovery.salvage.merge import salvage
from metaraft.recovery.salvage.objects import NOBODY
from metaraft.recovery.sources import MetadataSource

LOSSES_FILE = "losses.txt"

_SHOWN_MAX = 10
"""The maximum number of lines of each kind in the printed report. The losses file has all lines."""


@dataclass
class Losses:
    """What a salvage has lost or blocked: the number of findings of each kind, and the first report `lines`."""

    counts: Counter[str] = field(default_factory=Counter)
    lines: list[str] = field(default_factory=list)


def newest_state(found: Remains, sources: Sequence[MetadataSource], setup: bytes, root: str, file: Path) -> Losses:
    """Rebuild the newest metadata state into a backup file, and write `LOSSES_FILE` beside it if rows were lost.

    `root` is the name of the root user, if it is known. The errors of `salvage` propagate.
    """
    losses, whole, listing = Losses(), None, file.with_name(LOSSES_FILE)
    with suppress(Corrupt):
        manifest = rebuild(sources, setup, file)
        whole = LogPosition(manifest.term, manifest.index)
    if whole is not None and all(one.start is not None for one in sources):
        return losses
    with listing.open("w", encoding="utf-8") as target:

        def report(one: Lost | Closed) -> None:
            kind, line = ("lost", _lost(one)) if isinstance(one, Lost) else (one.kind, _closed(one, found.folder, root))
            target.write(f"{shown(line)}\n")
            losses.counts[kind] += 1
            if losses.counts[kind] <= _SHOWN_MAX:
                losses.lines.append(shown(line))

        old = unpack_setup(setup)
        config = old.config if old and old.config.cluster_id == sources[0].cluster_id else None
        salvage(sources, setup, file, _surroundings(found, config, root), report, beyond=whole)
    if not losses.counts:
        listing.unlink()
    return losses


def _surroundings(found: Remains, config: Config | None, root: str) -> Surroundings:
    def all_replicas() -> Iterator[tuple[bytes, bytes]]:
        for folder, disk in found.disks.items():
            with suppress(OSError):  # the object count treats the unread chunks as missing
                usable = (one for one in replicas(folder) if one.state in ("live", "trashed"))
                yield from ((bytes.fromhex(disk.disk_id), one.name[1]) for one in usable)

    nodes, disks = config.chunkd if config else (), []
    for folder, disk in found.disks.items():
        own = (one for one in nodes if one.disk_id == disk.disk_id or found.folder / one.directory == folder)
        node, name = next(own, None), f"chunk-{disk.disk_id[:8]}"
        place = (node.name, node.zone, node.weight) if node else (name, name, 100)
        disks.append(Disk(bytes.fromhex(disk.disk_id), *place))
    copies, level = (config.copies, config.founding_level) if config else (min(3, len(disks) or 1), 0)
    return Surroundings(root or NOBODY, copies, level, tuple(disks), all_replicas, int(time.time()))


def _lost(one: Lost) -> str:
    place = f" in the bucket {one.bucket}" if one.bucket else ""
    if one.first and one.first == one.last:
        return f"lost: {one.what}{place} with the name {one.first!r}"
    limits = f" from {one.first!r}" * bool(one.first) + f" up to {one.last!r}" * bool(one.last)
    return f"{'lost' if one.is_certain else 'lost, if there were others'}: {one.what}{place}{limits}"


def _closed(one: Closed, folder: Path, root: str) -> str:
    if one.kind == "copy":
        version = version_id(one.revision, null=False, stored_id="")
        command = _command(folder, "cp", f"s3://{one.name}", f"s3://{one.former}", "--version-id", version)
        return f"set aside: {one.name}, because {one.reason}. If it is the right object, copy it back: {command}"
    policy = f". Its policy was: {one.former.translate({9: ' ', 10: ' ', 13: ' '})}" if one.former else ""
    return f"closed: {one.kind} {one.name}, because {one.reason}. To open: {_opening(one, folder, root)}{policy}"


def _opening(one: Closed, folder: Path, root: str) -> str:
    policies = f"arn:aws:iam::{account_id(one.account)}:policy"
    match one.kind:
        case "bucket":
            words = ["policy", "set", one.name, "FILE"] if one.former else ["policy", "remove", one.name]
        case "object":
            words = ["rm", one.name, "--version-id", version_id(one.revision, null=False, stored_id="")]
        case "clock":
            words = ["clock", "--confirm"]
        case "key":
            words = ["kms", "enable", one.name]
        case "user" | "group" if root in ("", one.account):
            words = ["policy", "detach", CLOSING_POLICY, f"--{one.kind}", one.name]
        case "policy" if root in ("", one.account):
            words = ["policy", "add", one.name, "FILE", "--force"]
        case "policy":
            options = f"--policy-arn {policies}/{one.name} --policy-document file://FILE --set-as-default"
            return f"`aws iam create-policy-version {options}`, as the root user of its account"
        case "user" | "group" | "role":
            options = f"--{one.kind}-name {one.name} --policy-arn {policies}/{CLOSING_POLICY}"
            return f"`aws iam detach-{one.kind}-policy {options}`, as the root user of its account"
        case _:
            return "sign in again"
    return _command(folder, *words)


def _command(folder: Path, *words: str) -> str:
    return f"`{program()} {shlex.join((*words, '--dir', str(folder)))}`"
