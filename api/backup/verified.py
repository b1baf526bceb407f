"""Verifies a backup file, and describes its contents for `trilith backup verify` and `restore`."""

from contextlib import nullcontext
from pathlib import Path

import msgspec

from api.cli.output import meter, say
from api.client.progress import Meter, shown
from api.data.space import host_of_disk
from api.kms.material import opens, sealed_with
from cluster.errors import Corrupt, Refused
from cluster.identity import read_cluster_keys
from cluster.local.restored import OldDisk
from cluster.sealing import Sealer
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
    """Verify every byte and every row of a file. Raises as `metaraft.backup.backup_file.verify`."""
    sealer = None if cluster_key_file is None else Sealer(*read_cluster_keys(cluster_key_file).all)
    with meter() if bar is None else nullcontext(bar) as progress:
        progress.start(f"verifying {file.name}", read_manifest(file).size)
        manifest, contents = verify(file, progress.add)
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
        say(f"lost: {len(lost) - KEYS_SHOWN_MAX} more access keys; --json names them")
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
