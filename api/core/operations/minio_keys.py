"""Decides which object a key with leading slashes means while `s3.like_minio` is on.

MinIO reads `/scans/a` as `scans/a`, and its applications rely on that. A bucket may nevertheless contain the key
`/scans/a`, from the REST API, from replication, or from before the setting was turned on. Listings show that key, so a
client that passes it back must not reach another object.

Rules:
* A key with leading slashes means itself if the bucket has a version of exactly that key. Otherwise it loses them.
* Such a key cannot be deleted while the key without the slashes exists too, because a retry would delete that one.
* A key of nothing but slashes is never valid. Imports recognize the setting by that.
"""

from dataclasses import dataclass

from api.core.access.call import Call
from cluster.errors import Refused
from metaraft.protocol.client import Metadata
from metaraft.protocol.queries.objects import ListVersions


@dataclass(frozen=True, slots=True)
class MinioKeys:
    """Resolves the keys in requests. A key without a leading slash costs no metadata read.

    With `is_folder`, a key also stands for the keys in the folder of that name, as in a forced delete. All methods
    raise Unavailable if the metadata cannot be read.
    """

    meta: Metadata

    async def resolve(self, bucket: str, key: str, call: Call, *, is_folder: bool = False) -> str:
        """Return the key that a request for `key` means. Call this before the request is authorized."""
        plain = key.lstrip("/")
        return key if plain not in (key, "") and await self._exists(bucket, key, call, is_folder) else plain

    async def resolve_all(self, bucket: str, keys: list[str], call: Call) -> list[str]:
        """Resolve each key as `resolve` does, with a single read if no key of the bucket begins with a slash."""
        if any(key.startswith("/") for key in keys) and await self._first_key(bucket, "/", call):
            return [await self.resolve(bucket, key, call) for key in keys]
        return [key.lstrip("/") for key in keys]

    async def require_safe_to_delete(self, bucket: str, key: str, call: Call, *, is_folder: bool = False) -> None:
        """Check that a retried delete of a resolved key cannot hit another object. Raises Refused (InvalidRequest)."""
        plain = key.lstrip("/")
        if plain != key and await self._exists(bucket, plain, call, is_folder):
            raise Refused(
                "InvalidRequest",
                f"The bucket has both {key!r} and {plain!r}, and with s3.like_minio the first name can mean either. "
                "Delete it with `trilith rm`, or with the REST API.",
            )

    async def _exists(self, bucket: str, key: str, call: Call, is_folder: bool) -> bool:
        if await self._first_key(bucket, key, call) == key:
            return True
        return is_folder and bool(await self._first_key(bucket, key.removesuffix("/") + "/", call))

    async def _first_key(self, bucket: str, prefix: str, call: Call) -> str:
        """Return the first key with this prefix that has a version or a delete marker, or "" if there is none."""
        try:
            found = await call.read(self.meta, ListVersions(bucket, prefix, limit=1))
        except Refused:  # the request fails for the same reason, but only after it was authorized
            return ""
        return found.versions[0].key if found.versions else ""
