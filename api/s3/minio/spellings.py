"""Rewrites an authenticated request to what MinIO takes it to mean, before it is authorized. Pure."""

from copy import replace
from urllib.parse import quote

from api.http.messages import Request
from api.http.version_ids import which_id
from api.s3.formats import copy_source
from api.s3.formats.locks import MODE
from api.s3.formats.replication import REPLICA

_UNSET_IF_EMPTY = frozenset({"encoding-type", "max-keys", "max-parts", "max-uploads", "versionId"})


def as_in_minio(
    request: Request, key: bytes | None, query: dict[str, str]
) -> tuple[Request, bytes | None, dict[str, str]]:
    """Keys lose their leading slashes, empty parameters count as missing, and a lock's mode may be in lower case. A
    replica keeps its key, because it would otherwise replace another object. Raises as `parse_source`."""
    if copy_source.HEADER in request.headers:
        source = copy_source.parse_source(request.headers[copy_source.HEADER])
        version = "" if source.version is None else f"?versionId={which_id(source.version)}"
        named = quote(f"{source.bucket}/{source.key.lstrip('/')}") + version
        request = replace(request, headers={**request.headers, copy_source.HEADER: named})
    if MODE in request.headers:
        request = replace(request, headers={**request.headers, MODE: request.headers[MODE].upper()})
    if query:
        query = {name: value for name, value in query.items() if value or name not in _UNSET_IF_EMPTY}
    return request, key if key is None or REPLICA in request.headers else key.lstrip(b"/"), query
