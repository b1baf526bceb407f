"""`mc admin info`, `mc quota`, and the usage that `mc stat` shows for a bucket."""

from typing import Annotated, Literal

import msgspec

from api.http.timestamps import iso_time
from api.minio_admin.request import AdminRequest, Route, Routes
from api.operator.schema import ChunkdFacts, RoomFacts
from cluster.errors import Refused, suppress_refused
from metaraft.protocol.commands.quotas import SetQuota
from metaraft.protocol.queries.buckets import GetUsage, ListBuckets

type _Bytes = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


class _Quota(msgspec.Struct):
    """Older clients send the limit as `quota`, and newer ones as `size`. 0 means no limit."""

    quota: _Bytes = 0
    size: _Bytes = 0
    quotatype: Literal["", "hard"] = ""
    rate: int = 0
    requests: int = 0


async def _set_quota(admin: AdminRequest) -> None:
    bucket, given = admin.text("bucket"), admin.json(_Quota)
    await admin.administer("trilith:ManageQuotas", f"arn:aws:s3:::{bucket}")
    if given.rate or given.requests:
        raise Refused("NotImplemented", "A quota limits the size of a bucket; `trilith bucket set` limits its rates.")
    await admin.parts.operations.quotas.set(SetQuota("bucket", bucket, given.size or given.quota), admin.call)


async def _get_quota(admin: AdminRequest) -> object:
    name, operations = admin.text("bucket"), admin.parts.operations
    await admin.administer("trilith:ReadStatus", f"arn:aws:s3:::{name}")
    quotas = await operations.quotas.of((await operations.buckets.find(name, admin.call)).bucket, admin.call)
    size = next((quota.limit.bytes for quota in quotas if quota.kind == "bucket"), 0)
    return _Quota(size, size, "hard" if size else "")


async def _usage(admin: AdminRequest) -> object:
    await admin.administer("trilith:ReadStatus")
    await admin.parts.authorizer.require("s3:ListAllMyBuckets", "", "", admin.call, admin.context)
    owner = None if admin.call.principal.kind == "root" else admin.root
    buckets = {}
    after: str | None = ""
    while after is not None:
        page = await admin.read(ListBuckets(after, owner=owner))
        for bucket in page.buckets:
            with suppress_refused("NoSuchBucket"):
                usage = (await admin.read(GetUsage(bucket.name))).usage
                buckets[bucket.name] = {"size": usage.bytes, "objectsCount": usage.objects}
        after = page.next_after if page.more else None
    return {
        "lastUpdate": iso_time(int(admin.parts.iam.now() * 1000)),
        "bucketsCount": len(buckets),
        "objectsCount": sum(one["objectsCount"] for one in buckets.values()),
        "objectsTotalSize": sum(one["size"] for one in buckets.values()),
        "bucketsUsageInfo": buckets,
    }


async def _info(admin: AdminRequest) -> object:
    """Hosts are MinIO's servers. Scripts wait for this call to succeed, so it fails without a quorum."""
    await admin.administer("trilith:ReadStatus")
    total = await admin.read(GetUsage(""))
    status = await admin.parts.status()
    drives = {disk.name: _drive(disk) for disk in status.chunkds}
    states = {host.name or "localhost": "offline" if host.state == "down" else "online" for host in status.hosts}
    servers = [
        {
            "endpoint": name,
            "state": state,
            "version": "Trilith",
            "uptime": int(status.api.up_s),
            "network": states,
            "drives": [drive for disk, drive in drives.items() if disk in host.disks],
        }
        for host, (name, state) in zip(status.hosts, states.items(), strict=True)
    ]
    coded = await admin.parts.operations.buckets.first_coding(admin.call)
    online = sum(drive["state"] == "ok" for drive in drives.values())
    return {
        "mode": "offline" if status.state == "unavailable" else "online",
        "deploymentID": status.cluster_id,
        "buckets": {"count": total.buckets},
        "objects": {"count": total.usage.objects},
        "usage": {"size": total.usage.bytes},
        "backend": {
            "backendType": "Erasure",  # `mc` shows drives only for this type
            "onlineDisks": online,
            "offlineDisks": len(drives) - online,
            "standardSCParity": status.copies - 1,
            "totalSets": [1],
            "totalDrivesPerSet": [len(drives)],
        },
        "servers": servers,
        "trilith": RoomFacts(
            status.level, status.copies, coded, status.usable_bytes and status.usable_bytes * status.copies
        ),
    }


def _drive(disk: ChunkdFacts) -> dict[str, object]:
    return {
        "endpoint": disk.name,
        "uuid": disk.disk_id,
        "state": disk.state if disk.up else "offline",
        "totalspace": disk.bytes_total,
        "usedspace": disk.bytes_total - disk.bytes_free,
        "availspace": disk.bytes_free,
    }


ROUTES: Routes = {
    "GET info": Route(_info),
    "GET datausageinfo": Route(_usage),
    "PUT set-bucket-quota": Route(_set_quota),
    "GET get-bucket-quota": Route(_get_quota),
}
