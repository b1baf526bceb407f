"""`mc admin info`, `mc quota`, and the usage that `mc stat` shows for a bucket."""

from typing import Annotated, Literal

import msgspec

from api.core.access.authorizer import AUTHORIZATION_SETTINGS
from api.core.access.policies.minio import merged_policy
from api.core.events.registry import read_targets
from api.core.events.targets import minio_arn
from api.core.operations.bucket_pages import read_all_buckets, usage_by_bucket_name
from api.operator.minio.admin.policies import to_minio_policy_document
from api.operator.minio.admin.request import AdminRequest, Route, Routes
from api.operator.schema import ChunkdFacts, RoomFacts
from api.protocols.iam.entities.aws_policies import DOCUMENTS
from api.runtime.http.timestamps import iso_time
from cluster.errors import Refused
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.quotas import SetQuota
from metaraft.protocol.queries.buckets import BucketsFound, GetUsage, ListBuckets

_ERASURE_BACKEND_TYPE = 2
"""MinIO's numeric id for the erasure backend, which is its only type of backend."""

type _Bytes = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


class _Quota(msgspec.Struct):
    """A bucket quota in MinIO's format. Older clients send the limit as `quota`, and newer ones as `size`. 0 means no
    limit."""

    quota: _Bytes = 0
    size: _Bytes = 0
    quotatype: Literal["", "hard"] = ""
    rate: int = 0
    requests: int = 0


async def _set_quota(admin: AdminRequest) -> None:
    bucket, given = admin.required_parameter("bucket"), admin.decode_body(_Quota)
    await admin.authorize_admin_action("trilith:ManageQuotas", f"arn:aws:s3:::{bucket}")
    if given.rate or given.requests:
        raise Refused(
            "NotImplemented",
            "A quota can only limit the size of a bucket; to limit its rates, use `trilith bucket set`.",
        )
    await admin.parts.operations.quotas.set(SetQuota("bucket", bucket, given.size or given.quota), admin.call)


async def _get_quota(admin: AdminRequest) -> object:
    name, operations = admin.required_parameter("bucket"), admin.parts.operations
    await admin.authorize_admin_action("trilith:ReadStatus", f"arn:aws:s3:::{name}")
    quotas = await operations.quotas.quotas_for_bucket(
        (await operations.buckets.find(name, admin.call)).bucket, admin.call
    )
    size = next((quota.limit.bytes for quota in quotas if quota.kind == "bucket"), 0)
    return _Quota(size, size, "hard" if size else "")


async def _get_data_usage(admin: AdminRequest) -> object:
    await admin.authorize_admin_action("trilith:ReadStatus")
    await admin.parts.authorizer.require("s3:ListAllMyBuckets", "", "", admin.call, admin.context)
    usages = usage_by_bucket_name(await _list_buckets_with_usage(admin))
    buckets = {name: {"size": usage.bytes, "objectsCount": usage.objects} for name, usage in usages.items()}
    return {
        "lastUpdate": iso_time(int(admin.parts.iam.now() * 1000)),
        "bucketsCount": len(buckets),
        "objectsCount": sum(one["objectsCount"] for one in buckets.values()),
        "objectsTotalSize": sum(one["size"] for one in buckets.values()),
        "bucketsUsageInfo": buckets,
    }


async def _get_account_info(admin: AdminRequest) -> object:
    """Return the caller's policies and the buckets that the caller can access. This call requires no permission."""
    call, buckets = admin.call, []
    principal = await admin.parts.iam.authorizer.current_principal(call)
    listed = await _list_buckets_with_usage(admin, AUTHORIZATION_SETTINGS)
    asked = ("s3:ListBucket", ""), ("s3:GetBucketLocation", ""), ("s3:PutObject", "*")
    permissions = await admin.parts.authorizer.check_access_to_listed_buckets(listed, asked, call, admin.context)
    for bucket, usage, (lists, locates, writes) in zip(listed.buckets, listed.usages, permissions, strict=True):
        if lists or locates or writes:
            access = {"read": lists or locates, "write": writes}
            entry: dict[str, object] = {"name": bucket.name, "created": iso_time(bucket.created_ms), "access": access}
            if lists or admin.parts.iam.authorizer.like_minio:
                entry |= {"size": usage.bytes, "objects": usage.objects}
            buckets.append(entry)
    caller, is_root = principal.caller, principal.kind == "root"
    policies = [one.policy.text for one in caller.limiting_policies[-1:] or caller.identity_policies]
    policy = merged_policy(map(to_minio_policy_document, [DOCUMENTS["consoleAdmin"][1]] if is_root else policies))
    name = call.notes.access_key if is_root else principal.display_name
    return {
        "AccountName": name,
        "Server": {"Type": _ERASURE_BACKEND_TYPE},
        "Policy": msgspec.Raw(policy),
        "Buckets": buckets,
    }


async def _list_buckets_with_usage(admin: AdminRequest, settings: tuple[str, ...] = ()) -> BucketsFound:
    owner = None if admin.call.principal.kind == "root" else admin.root_account
    return await read_all_buckets(admin.read, ListBuckets(owner=owner, with_usage=True, settings=settings))


async def _get_storage_info(admin: AdminRequest) -> object:
    await admin.authorize_admin_action("trilith:ReadStatus")
    status = await admin.parts.status()
    backend = {"Type": _ERASURE_BACKEND_TYPE, "TotalSets": [1], "DrivesPerSet": [len(status.chunkds)]}
    return {
        "Disks": [*map(_describe_drive, status.chunkds)],
        "Backend": backend | {"StandardSCParity": status.copies - 1},
    }


async def _get_server_info(admin: AdminRequest) -> object:
    """Handle `mc admin info`, in which each host appears as a MinIO server.

    The call fails without a quorum, because scripts use it to wait until the cluster is ready. Every server shows the
    uptime of the API process that responds. Copies appear as the parity that survives as many losses, so three copies
    are `EC:2`.
    """
    await admin.authorize_admin_action("trilith:ReadStatus")
    total = await admin.read(GetUsage(""))
    status = await admin.parts.status()
    drives = {disk.name: _describe_drive(disk) for disk in status.chunkds}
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
    coded = await admin.parts.operations.buckets.default_erasure_coding(admin.call)
    targets = await read_targets(MetaCalls(admin.parts.iam.meta, until=admin.call.deadline))
    online = sum(drive["state"] == "ok" for drive in drives.values())
    return {
        "mode": "offline" if status.state == "unavailable" else "online",
        "sqsARN": [minio_arn(one, admin.parts.config.s3.region or "") for one in targets if one.format == "minio"],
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


def _describe_drive(disk: ChunkdFacts) -> dict[str, object]:
    return {
        "endpoint": disk.name,
        "uuid": disk.disk_id,
        "state": disk.state if disk.up else "offline",
        "totalspace": disk.bytes_total,
        "usedspace": disk.bytes_total - disk.bytes_free,
        "availspace": disk.bytes_free,
    }


ROUTES: Routes = {
    "GET info": Route(_get_server_info),
    "GET accountinfo": Route(_get_account_info),
    "GET storageinfo": Route(_get_storage_info),
    "GET datausageinfo": Route(_get_data_usage),
    "PUT set-bucket-quota": Route(_set_quota),
    "GET get-bucket-quota": Route(_get_quota),
}
