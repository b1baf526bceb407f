"""Verifies the metadata of a backup, describes its contents, and names what a restore would lose."""

from contextlib import nullcontext
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from api.client.progress import Meter, shown
from api.client.terminal import meter, say
from api.core.data.space import host_of_disk
from api.core.kms.material import opens, sealed_with
from api.host.backup.destination import Destination, Loss, Run
from api.host.backup.verify import Verdict
from cluster.errors import Corrupt, Refused
from cluster.identity import read_cluster_keys, write_cluster_keys
from cluster.local.restored import OldDisk
from cluster.local.sudo import readable
from cluster.sealing import Sealer
from cluster.text import plural
from metaraft.backup.backup_file import Manifest, read_manifest, verify
from metaraft.protocol.iam.model import AccessKey

KEYS_SHOWN_MAX = 20
"""The most access keys that the text output lists. The JSON output lists all."""


class Key(msgspec.Struct):
    """A user's access key. `opens` says whether the given cluster key decrypts its secret, and is None if no cluster
    key was given."""

    access_key: str
    user: str
    opens: bool | None


class SealedKey(msgspec.Struct):
    """A named key. `cluster_keys` has the hashes of the cluster keys that it needs, and `opens` is as for `Key`."""

    name: str
    cluster_keys: list[str]
    opens: bool | None


class Verified(msgspec.Struct):
    """The contents of a backup file. `kinds` has the number of rows of each kind."""

    snapshot: Manifest
    kinds: dict[str, int]
    disks: tuple[OldDisk, ...]
    access_keys: list[Key]
    named_keys: list[SealedKey]


def verify_backup(file: Path, cluster_key_file: Path | None, bar: Meter | None = None) -> Verified:
    """Verify every byte and every row of a file. Raises Corrupt if the file is damaged, and Refused if it is no
    backup that this release can read."""
    sealer = None if cluster_key_file is None else Sealer(*read_cluster_keys(cluster_key_file).all)
    with meter() if bar is None else nullcontext(bar) as progress:
        progress.start(f"verifying {file.name}", read_manifest(file).size)
        manifest, contents = verify(file, progress.add, lambda: progress.start("checking rows", file.stat().st_size))
    disks = tuple(
        OldDisk(disk.disk_id.hex(), disk.node, disk.zone, disk.weight, disk.state, host_of_disk(disk))
        for disk in sorted(contents.disks, key=lambda disk: disk.node)
    )
    keys = [Key(key.access_key, key.user, _opens(sealer, key) if sealer else None) for key in contents.access_keys]
    named = [
        SealedKey(one.name, sealed_with(one), opens(sealer, one) if sealer else None) for one in contents.named_keys
    ]
    return Verified(manifest, contents.kinds, disks, keys, named)


def check_named_keys(found: Verified, key_file: Path | None, *, may_lose: bool) -> None:
    """Raises Refused (NoClusterKey) if the cluster key does not open all named keys, unless that loss is accepted."""
    lost = [key for key in found.named_keys if not key.opens]
    if not lost:
        return
    names = ", ".join(key.name for key in lost[:KEYS_SHOWN_MAX]) + (", ..." if len(lost) > KEYS_SHOWN_MAX else "")
    lack = "no --cluster-key-file was given" if key_file is None else f"{key_file} lacks it"
    reason = f"the objects under the named keys {names} need {needed_cluster_keys(lost)}, and {lack}"
    if not may_lose:
        advice = "give the cluster.key from the time of this backup, or --lose-encrypted. Nothing was restored"
        raise Refused("NoClusterKey", f"{reason}; {advice}")
    say(f"lost: {reason}")


def say_lost_keys(lost: list[Key]) -> None:
    """Name the access keys that a restored cluster cannot decrypt."""
    for key in lost[:KEYS_SHOWN_MAX]:
        say(f"lost: access key {shown(key.access_key)} of user {shown(key.user)}: it opens under another cluster key")
    if len(lost) > KEYS_SHOWN_MAX:
        say(f"lost: {plural(len(lost) - KEYS_SHOWN_MAX, 'more access key')}; --json names them")
    if lost:
        say("they work again under the old file (--cluster-key-file); else replace them: trilith key remove, key add")


def needed_cluster_keys(keys: list[SealedKey]) -> str:
    """A phrase that names the cluster keys which these named keys need."""
    hashes = sorted({each for key in keys for each in key.cluster_keys})
    return f"the cluster key{'s' * (len(hashes) > 1)} {', '.join(hashes)}"


def _opens(sealer: Sealer, key: AccessKey) -> bool:
    try:
        sealer.unseal(key.sealed_secret, key.access_key)
    except Corrupt:
        return False
    return True


def fetch_verified(destination: Destination, run: Run) -> tuple[Path, Path | None, Verified]:
    """Fetch and verify the backup file of a run. Also returns a file with the cluster keys for that run, if any."""
    file, key_file = destination.scratch / "metadata", None
    destination.fetch_metadata(run, file)
    if (keys := destination.keys_of(run)) is not None:
        write_cluster_keys(key_file := destination.scratch / "cluster.key", keys)
    return file, key_file, verify_backup(file, key_file, destination.progress)


def key_file_opens(destination: Destination, run: Run, key_file: Path) -> bool:
    """Whether a restore with this file alone would have the cluster key that was current at the run."""
    keys = read_cluster_keys(readable(key_file))
    alone = Destination(destination.name, destination.store, destination.scratch, keys, progress=destination.progress)
    return run.cluster_keys[0] in {one.hex() for one in alone.keys}


def say_damage(verdict: Verdict) -> None:
    for line in verdict.damaged:
        say(f"damaged: {shown(line)}")


def name_loss(loss: Loss) -> str:
    """Print the lost objects, and return a summary."""
    for one in loss.named:
        which = f"upload {one.upload_id}" if one.upload_id else f"version {one.version_id}"
        say(shown(f"lost: {one.bucket}/{one.key} {which}"))
    if more := loss.objects - len(loss.named):
        say(f"lost: {more} more")
    return f"the backup lacks {plural(loss.chunks, 'chunk')} of {plural(loss.objects, 'object')}"


def when(run: Run) -> str:
    return datetime.fromtimestamp(run.metadata.state_time_ms / 1000, UTC).isoformat(timespec="seconds")
