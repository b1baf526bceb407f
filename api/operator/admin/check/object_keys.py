"""Checks that the per-object encryption key can be decrypted, for each version and upload that is encrypted with a
named key (a KMS key).

Intact replicas are useless without the object's encryption key.
"""

from collections.abc import Iterator

import msgspec

from api.core.access.call import Call
from api.core.access.principal import Principal
from api.core.kms.registry import read_named_keys
from api.core.kms.service import KeyService
from api.operator.admin.action import Admin
from api.runtime.workers.throttle import throttled
from api.steward.rewrapping import CONCURRENT_REWRAPS
from cluster.errors import Corrupt, TrilithError
from cluster.tasks import open_unwrapping_nursery
from metaraft.protocol.check import ObjectWithMissingKey
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.protocol.queries.named_keys import ALL_KEY_VERSIONS, FindOutdatedKeys
from trilith._client.names import Name

LISTED_MAX = 100_000
"""The maximum number of versions and uploads that the result lists."""

_CHECK_PRINCIPAL = Principal("check", "root")


class UndecryptableObject(msgspec.Struct):
    object: ObjectWithMissingKey
    reason: str


class KeyDecryptionResults(msgspec.Struct):
    """The result of decrypting the objects' own encryption keys: how many were `decrypted`, and how many `failed`.

    `objects` lists the first failures. `unchecked` maps the name of each named key (KMS key) that could not be tried to
    the reason.
    """

    decrypted: int = 0
    failed: int = 0
    objects: list[UndecryptableObject] = []
    unchecked: dict[str, str] = {}
    lacks_cluster_key: bool = False  # not an error: some hosts have no cluster key, and verifying bytes needs none


async def verify_object_keys(admin: Admin, keys: KeyService, scope: Name | None) -> KeyDecryptionResults:
    """Try to decrypt the per-object encryption keys of all objects in `scope`. Objects whose named key (KMS key) was
    removed are reported by `MetadataDiskComparison`."""
    read, meta = KeyDecryptionResults(), admin.meta
    used = {
        one.key.key_id: ALL_KEY_VERSIONS for one in await read_named_keys(meta) if one.key and one.used_key_versions
    }
    if not used:
        return read

    async def decrypt_waiting_keys(waiting: Iterator[tuple[ObjectWithMissingKey, Encryption]]) -> None:
        for one, encryption in waiting:
            if one.named_key not in read.unchecked and not read.lacks_cluster_key:
                await _try_decrypt_object_key(keys, one, encryption, Call(_CHECK_PRINCIPAL, meta.deadline(), ""), read)

    bucket_id = None if scope is None else (await meta.read(GetBucket(scope.bucket))).bucket.bucket_id
    query = FindOutdatedKeys(used, named=True, bucket_id=bucket_id, prefix="" if scope is None else scope.key)
    admin.progress.start("decrypting keys", None)
    async for page in meta.pages(query, throttled):
        waiting = iter(
            [(one, page.rows[row]) for row, one in page.names.items() if not scope or scope.selection.selects(one.key)]
        )
        async with open_unwrapping_nursery() as nursery:
            for _ in range(CONCURRENT_REWRAPS):
                nursery.start_soon(decrypt_waiting_keys, waiting)
    read.objects.sort(key=lambda one: (one.object.bucket, one.object.key))
    return read


async def _try_decrypt_object_key(
    keys: KeyService, one: ObjectWithMissingKey, encryption: Encryption, call: Call, read: KeyDecryptionResults
) -> None:
    try:
        await (keys.unwrap_part_list_key(encryption, call) if encryption.list_key else keys.unwrap(encryption, call))
    except TrilithError as error:
        if isinstance(error, Corrupt) or error.code == "NamedKeyUnusable":
            read.failed += 1
            if len(read.objects) < LISTED_MAX:
                read.objects.append(UndecryptableObject(one, error.message))
        elif isinstance(error.__cause__, FileNotFoundError) and error.code == "NoClusterKey":
            read.lacks_cluster_key = True
        else:
            read.unchecked[one.named_key] = error.message
    else:
        read.decrypted += 1
