"""Resolves the keys with leading slashes in the path and in the copy source of a request, before it is authorized.
`api.core.operations.minio_keys` has the rules."""

from copy import replace
from urllib.parse import quote

from api.core.access.call import Call
from api.core.access.principal import ANONYMOUS
from api.core.operations.minio_keys import MinioKeys
from api.core.operations.names import decode_key
from api.protocols.s3.formats import copy_source
from api.protocols.s3.formats.replication import REPLICA
from api.protocols.s3.protocol.unsupported_headers import FORCE_DELETE
from api.runtime.http.messages import Request
from cluster.limits import KEY_BYTES_MAX


async def resolve_key_in_path(keys: MinioKeys, request: Request, bucket: str, key: bytes) -> bytes:
    """Return the key that the request means. A replicated object always keeps its key, because it could otherwise
    overwrite another object. Raises the errors of `decode_key`."""
    if REPLICA in request.headers:
        return key
    if len(key) > KEY_BYTES_MAX:
        return key.lstrip(b"/")
    is_folder = FORCE_DELETE in request.headers
    return (await keys.resolve(bucket, decode_key(key), _call_for(request), is_folder=is_folder)).encode()


async def resolve_copy_source(keys: MinioKeys, request: Request) -> Request:
    """Return a normalized request with the key that its `x-amz-copy-source` means."""
    source = copy_source.parse_copy_source(request.headers[copy_source.HEADER])
    key = await keys.resolve(source.bucket, source.key, _call_for(request))
    _, mark, version = request.headers[copy_source.HEADER].partition("?")
    header = f"{quote(f'{source.bucket}/{key}')}{mark}{version}"
    return replace(request, headers={**request.headers, copy_source.HEADER: header})


def _call_for(request: Request) -> Call:
    return Call(ANONYMOUS, request.deadline, request.request_id)
