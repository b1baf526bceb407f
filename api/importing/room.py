"""Whether the copies of a plan fit into this cluster, and into the quotas of its buckets."""

from dataclasses import dataclass

import msgspec

from api.client.endpoint import Access
from api.client.http import decode
from api.client.paths import bucket_path
from api.client.s3 import S3Client
from api.native.schema import BucketEntry, QuotaList
from api.operator.schema import RoomFacts
from cluster.errors import Corrupt, Refused, suppress_refused
from cluster.text import human_bytes
from metaraft.protocol.model import CODED_BYTES_MIN

_ROW_BYTES = 500
"""About what a version takes in the metadata, besides its content."""


@dataclass(slots=True)
class Sizes:
    """The versions that one bucket lacks. `small_bytes` are in versions that even a coded bucket keeps as replicas."""

    name: str
    objects: int = 0
    bytes: int = 0
    small_bytes: int = 0

    def add(self, size: int) -> None:
        self.objects += 1
        self.bytes += size
        self.small_bytes += size if size < CODED_BYTES_MIN else 0


class _Info(msgspec.Struct):
    trilith: RoomFacts | None = None


def read_room(access: Access) -> RoomFacts | None:
    """None if the key may not read the status, or if the cluster runs an earlier release."""
    try:
        with S3Client(access, region="") as target:  # the empty region selects the admin API
            return decode(target.call("GET", "/minio/admin/v3/info"), _Info).trilith
    except (Refused, Corrupt):
        return None


def lack_of_space(target: S3Client, room: RoomFacts | None, buckets: list[Sizes]) -> str:
    """A sentence if the versions do not fit, else an empty string."""
    needed = 0
    with target.rest() as client:
        for sizes in (each for each in buckets if each.objects):
            copies, coded = (0, "") if room is None else (room.copies, room.coded)
            with suppress_refused("NoSuchBucket", "InvalidBucketName", "AccessDenied"):
                bucket = decode(client.call("GET", bucket_path(sizes.name)), BucketEntry)
                copies, coded = bucket.copies or copies, bucket.coded or ""
                for quota in decode(client.call("GET", f"{bucket_path(sizes.name)}/quota"), QuotaList).quotas:
                    limits = (
                        (quota.bytes + sizes.bytes, quota.bytes_max),
                        (quota.objects + sizes.objects, quota.objects_max),
                    )
                    if any(limit is not None and used > limit for used, limit in limits):
                        return f"the copies in {sizes.name} exceed the quota of the {quota.kind} {quota.name}"
            needed += disk_bytes(sizes, copies, coded)
    if room is None or room.free_bytes is None or needed <= room.free_bytes:
        return ""
    return (
        f"the copies do not fit: without compression they take {human_bytes(needed)} on the disks, "
        f"which have room for {human_bytes(room.free_bytes)}"
    )


def disk_bytes(sizes: Sizes, copies: int, coded: str) -> int:
    """The space on all disks together, with so many `copies` or with a coding like `4+2`."""
    data, parity = map(int, coded.split("+")) if coded else (1, copies - 1)
    replicated = sizes.small_bytes + sizes.objects * _ROW_BYTES
    return replicated * (1 + parity) + (sizes.bytes - sizes.small_bytes) * (data + parity) // data
