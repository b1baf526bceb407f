"""Explains why a named key would refuse a read or a write that the bucket's access rules allow."""

from api.core.access.call import Call
from api.core.access.check import Check
from api.core.access.policies.decision import Caller
from api.core.kms.object_keys import encryption_context_arn
from api.core.kms.permissions import NamedKeyUse
from api.core.kms.service import KeyService
from cluster.errors import Refused
from metaraft.protocol.client import Metadata
from metaraft.protocol.queries.buckets import GetBucketAccess
from metaraft.protocol.queries.objects import GetObject


async def explain_key_refusal(keys: KeyService, meta: Metadata, caller: Caller, check: Check, call: Call) -> str:
    """Return why the named key would refuse the request of `caller`, or the empty string if it would not.

    A read uses the key of the object's current version, and a write uses the bucket's default key. `call` belongs to
    the operator who asks.
    """
    try:
        use = await _find_key_use(meta, check, call)
    except Refused:  # there is no such object, so no key is involved
        return ""
    return "" if use is None else await keys.explain_refusal(caller, use, check.context, call)


async def _find_key_use(meta: Metadata, check: Check, call: Call) -> NamedKeyUse | None:
    name = check.bucket, check.key
    if check.action in ("s3:GetObject", "s3:GetObjectVersion"):
        version = (await call.read(meta, GetObject(*name, with_holders=False))).version
        if (stored := version.encryption) is not None and stored.key.name:
            arn = encryption_context_arn(name, bucket_key=stored.bucket_key)
            return NamedKeyUse("kms:Decrypt", stored.key.name, stored.context, arn, stored.key)
    elif check.action == "s3:PutObject":
        default = (await call.read(meta, GetBucketAccess(check.bucket))).bucket.encryption
        if default is not None and default.mode == "kms":
            arn = encryption_context_arn(name, bucket_key=default.bucket_key)
            return NamedKeyUse("kms:GenerateDataKey", default.key_name, {}, arn)
    return None
