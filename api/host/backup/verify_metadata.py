"""Verifies the metadata of a backup, describes its contents, and reports what a restore would lose."""

from contextlib import nullcontext
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from api.client.progress import ProgressMeter, escape_for_terminal
from api.client.terminal import print_message, progress_meter
from api.core.data.space import host_of_disk
from api.core.kms.material import can_decrypt_key, encrypting_cluster_key_hashes
from api.host.backup.destination import Destination, LostContent, RunManifest
from api.host.backup.verify import RunVerification
from cluster.errors import Corrupt, Refused
from cluster.identity import read_cluster_keys, write_scratch_cluster_keys
from cluster.local.restored import OldDisk
from cluster.sealing import Sealer
from cluster.text import plural
from metaraft.backup.backup_file import Manifest, read_manifest, verify_backup_file
from metaraft.protocol.iam.model import AccessKey

KEYS_SHOWN_MAX = 20
"""The maximum number of access keys that the text output lists. The JSON output lists all of them."""


class VerifiedAccessKey(msgspec.Struct):
    """A user's access key. `opens` says whether the given cluster key decrypts its secret, and is None if no cluster
    key was given."""

    access_key: str
    user: str
    opens: bool | None


class VerifiedNamedKey(msgspec.Struct):
    """A named encryption key in a backup.

    `cluster_keys` lists the hashes of the cluster keys that encrypt it. `opens` says whether the given cluster key
    decrypts it, and is None if no cluster key was given.
    """

    name: str
    cluster_keys: list[str]
    opens: bool | None


class BackupContents(msgspec.Struct):
    """The contents of a verified metadata backup file. `kinds` has the number of rows of each kind."""

    snapshot: Manifest
    kinds: dict[str, int]
    disks: tuple[OldDisk, ...]
    access_keys: list[VerifiedAccessKey]
    named_keys: list[VerifiedNamedKey]


def verify_backup(file: Path, cluster_key_file: Path | None, bar: ProgressMeter | None = None) -> BackupContents:
    """Verify every byte and every row of a metadata backup file, and return a summary of its contents.

    Raises Corrupt if the file is damaged, and Refused if it is not a backup that this release can read.
    """
    sealer = None if cluster_key_file is None else Sealer(*read_cluster_keys(cluster_key_file).all)
    with progress_meter() if bar is None else nullcontext(bar) as progress:
        progress.start(f"verifying {file.name}", read_manifest(file).size)
        manifest, contents = verify_backup_file(
            file, progress.add, lambda: progress.start("checking rows", file.stat().st_size)
        )
    disks = tuple(
        OldDisk(disk.disk_id.hex(), disk.node, disk.zone, disk.weight, disk.state, host_of_disk(disk))
        for disk in sorted(contents.disks, key=lambda disk: disk.node)
    )
    keys = [
        VerifiedAccessKey(key.access_key, key.user, _can_decrypt_secret(sealer, key) if sealer else None)
        for key in contents.access_keys
    ]
    named = [
        VerifiedNamedKey(one.name, encrypting_cluster_key_hashes(one), can_decrypt_key(sealer, one) if sealer else None)
        for one in contents.named_keys
    ]
    return BackupContents(manifest, contents.kinds, disks, keys, named)


def require_decryptable_named_keys(found: BackupContents, key_file: Path | None, *, may_lose: bool) -> None:
    """Check that the cluster key decrypts all named keys in the backup.

    Raises Refused (NoClusterKey) otherwise. With `may_lose`, only print the loss.
    """
    lost = [key for key in found.named_keys if not key.opens]
    if not lost:
        return
    names = ", ".join(key.name for key in lost[:KEYS_SHOWN_MAX]) + (", ..." if len(lost) > KEYS_SHOWN_MAX else "")
    lack = "no secret that opens the backup was given" if key_file is None else f"{key_file} lacks that key"
    reason = f"the objects encrypted with the named keys {names} need {describe_needed_cluster_keys(lost)}, and {lack}"
    if not may_lose:
        advice = (
            "supply the password (--password-file) or the cluster.key (--cluster-key-file) from the time of this "
            "backup, or use --lose-encrypted to restore without them. Nothing was restored"
        )
        raise Refused("NoClusterKey", f"{reason}; {advice}")
    print_message(f"lost: {reason}")


def print_lost_access_keys(lost: list[VerifiedAccessKey]) -> None:
    """Print the access keys whose secrets the restored cluster cannot decrypt."""
    for key in lost[:KEYS_SHOWN_MAX]:
        print_message(
            f"lost: access key {escape_for_terminal(key.access_key)} of user {escape_for_terminal(key.user)}: "
            "its secret is encrypted with another cluster key"
        )
    if len(lost) > KEYS_SHOWN_MAX:
        print_message(f"lost: {plural(len(lost) - KEYS_SHOWN_MAX, 'more access key')}; --json lists them")
    if lost:
        print_message(
            "these access keys work again if you restore with --password-file or --cluster-key-file; "
            "otherwise replace them with `trilith key remove` and `trilith key add`"
        )


def describe_needed_cluster_keys(keys: list[VerifiedNamedKey]) -> str:
    """Return a phrase that lists the cluster keys which are needed to decrypt these named keys."""
    hashes = sorted({each for key in keys for each in key.cluster_keys})
    return f"the cluster key{'s' * (len(hashes) > 1)} {', '.join(hashes)}"


def _can_decrypt_secret(sealer: Sealer, key: AccessKey) -> bool:
    try:
        sealer.unseal(key.sealed_secret, key.access_key)
    except Corrupt:
        return False
    return True


def fetch_and_verify_metadata(destination: Destination, run: RunManifest) -> tuple[Path, Path | None, BackupContents]:
    """Download and verify the metadata of a backup run.

    Returns the metadata file, a file with the cluster keys for that run (None if no key is known), and a summary of the
    contents.
    """
    file, key_file = destination.scratch / "metadata", None
    destination.fetch_metadata(run, file)
    if (keys := destination.cluster_keys_for_run(run)) is not None:
        write_scratch_cluster_keys(key_file := destination.scratch / "cluster.key", keys)
    return file, key_file, verify_backup(file, key_file, destination.progress)


def print_damage(verdict: RunVerification) -> None:
    for line in verdict.damaged:
        print_message(f"damaged: {escape_for_terminal(line)}")


def report_lost_objects(loss: LostContent) -> str:
    """Print the lost objects, and return a one-line summary of the loss."""
    for one in loss.named:
        which = f"upload {one.upload_id}" if one.upload_id else f"version {one.version_id}"
        print_message(escape_for_terminal(f"lost: {one.bucket}/{one.key} {which}"))
    if more := loss.objects - len(loss.named):
        print_message(f"lost: {more} more objects")
    return f"the backup lacks {plural(loss.chunks, 'chunk')} of {plural(loss.objects, 'object')}"


def format_run_time(run: RunManifest) -> str:
    return datetime.fromtimestamp(run.metadata.date_ms / 1000, UTC).isoformat(timespec="seconds")
