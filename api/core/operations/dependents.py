"""Refuses the removal of a target, a named key, a storage class or a bucket that a setting still depends on.

The state machine refuses what would lose data, such as the removal of a key that objects use. It does not read the
settings that are checked here. A setting that is saved during a removal is therefore not noticed, and the status
reports it when its work fails. All functions also raise the errors of the metadata client.
"""

from collections.abc import Sequence

from api.core.kms.names import key_name
from api.core.operations.inventory.configuration import BucketDestination, decode_configuration
from api.core.operations.lifecycle.stored import decode
from cluster.config import S3Config
from cluster.errors import Refused, suppress_refused
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.backups import ListBackups
from metaraft.protocol.queries.buckets import GetBucket, ListBuckets
from metaraft.protocol.queries.inventory import ListInventories
from metaraft.protocol.queries.lifecycle import GetLifecycle

_NAMED_MAX = 3


async def check_no_backup_uses_target(meta: MetaCalls, name: str) -> None:
    """Raise Refused (TargetHasBackup) if a backup to the target is scheduled or is running."""
    for record in (await meta.read(ListBackups())).records:
        if record.destination.partition("/")[0] != f"target:{name}":
            continue
        if record.schedule is not None:
            raise Refused(
                "TargetHasBackup",
                f"the scheduled backup to {record.destination} uses the target {name!r}; "
                f"first run `trilith backup unschedule {record.destination}`",
            )
        if record.running is not None:
            raise Refused("TargetHasBackup", f"a backup to {record.destination} is running; wait for it, or stop it")


async def check_no_setting_uses_key(meta: MetaCalls, s3: S3Config, name: str) -> None:
    """Raise Refused (NamedKeyInSetting) if a setting encrypts new objects with the named key."""
    uses = ["the setting s3.new_bucket_encryption"] if s3.new_bucket_encryption == name else []
    uses += [
        f"the default encryption of the bucket {bucket.name!r}"
        for bucket in await _read_buckets(meta)
        if bucket.encryption and bucket.encryption.mode == "kms" and bucket.encryption.key_name == name
    ]
    for bucket, inventory, destination in await _read_inventories(meta):
        with suppress_refused("NoSuchNamedKey"):  # a malformed id refers to no key
            if (chosen := destination.encryption) and chosen.kms and key_name(chosen.kms.key_id) == name:
                uses.append(f"the inventory {inventory!r} of the bucket {bucket.name!r}")
    _refuse_if_used("NamedKeyInSetting", f"the key {name!r}", uses)


async def check_no_rule_uses_class(meta: MetaCalls, name: str) -> None:
    """Raise Refused (ClassInUse) if a lifecycle rule moves versions to the storage class."""
    uses = []
    for bucket in (one for one in await _read_buckets(meta) if one.lifecycle):
        with suppress_refused("NoSuchBucket"):
            configuration = decode(await meta.read(GetLifecycle(bucket.name)))
            uses += [
                f"the lifecycle rule {rule.id!r} of the bucket {bucket.name!r}"
                for rule in (configuration.rules if configuration else ())
                if name in rule.transition_classes
            ]
    _refuse_if_used("ClassInUse", f"the class {name}", uses)


async def check_no_inventory_uses_bucket(meta: MetaCalls, name: str) -> None:
    """Raise Refused (BucketInUse) if the bucket receives the inventory reports of another bucket of its owner.

    The inventories of other accounts do not count, because the owner can neither see nor remove them.
    """
    found = [one for one in await _read_inventories(meta) if one[2].name == name != one[0].name]
    owner = (await meta.read(GetBucket(name))).bucket.owner if found else None
    uses = [f"the inventory {one!r} of the bucket {bucket.name!r}" for bucket, one, _ in found if bucket.owner == owner]
    _refuse_if_used("BucketInUse", f"the bucket {name!r}", uses)


async def _read_buckets(meta: MetaCalls) -> list[Bucket]:
    return [bucket async for page in meta.pages(ListBuckets()) for bucket in page.buckets]


async def _read_inventories(meta: MetaCalls) -> list[tuple[Bucket, str, BucketDestination]]:
    """Return the bucket, the name and the destination of each inventory."""
    return [
        (bucket, inventory.name, decode_configuration(inventory.definition.configuration).target)
        async for page in meta.pages(ListInventories())
        for bucket, inventory in page.inventories
    ]


def _refuse_if_used(code: str, subject: str, uses: Sequence[str]) -> None:
    if uses:
        more = f", and by {len(uses) - _NAMED_MAX:,} more" if len(uses) > _NAMED_MAX else ""
        advice = "change that setting first" if len(uses) == 1 else "change those settings first"
        raise Refused(code, f"{subject} is used by {', by '.join(uses[:_NAMED_MAX])}{more}; {advice}")
