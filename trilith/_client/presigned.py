"""Builds presigned links, each of which allows one S3 request without a key until it expires. Does no I/O."""

from collections.abc import Mapping
from urllib.parse import quote, urlsplit

from trilith._client.names import Name
from trilith._client.settings import ConnectionSettings
from trilith._errors import Refused
from trilith._protocol.presigning import build_presigned_query

_DEFAULT_PORTS = {"http": 80, "https": 443}


def presigned_link(
    access: ConnectionSettings,
    method: str,
    name: Name,
    expires_s: int,
    now: float,
    *,
    setting: str = "",
    more: Mapping[str, str] | None = None,
) -> str:
    """Build a link to an object, or to a `setting` (such as `cors`) of an object or a bucket.

    The link points to the endpoint of `access` and is signed with its key. `now` is in Unix seconds. `more` has
    additional query parameters, such as response-content-type. Raises Refused (InvalidKey, BadEndpoint).
    """
    url = urlsplit(access.endpoint)
    host = url.netloc.lower()
    if not host.isascii():
        raise Refused("BadEndpoint", f"endpoint {access.endpoint!r} must have the ASCII form of its host, xn--...")
    if url.port == _DEFAULT_PORTS[url.scheme]:
        host = host.rpartition(":")[0]  # the signed Host header must match that of clients, which omit a default port
    parameters = dict(more or {})
    if setting:
        parameters[setting] = ""
    if name.version is not None:
        parameters["versionId"] = name.version
    path = f"/{quote(name.bucket, safe='')}/{quote(name.key, safe='/')}"
    query = build_presigned_query(access, method, host, path, parameters, now, expires_s)
    return f"{url.scheme}://{host}{_browser_safe_path(name)}?{query}"


def _browser_safe_path(name: Name) -> str:
    """Return an object's URL path in a form that browsers do not normalize.

    Browsers remove the segments `.` and `..`, unless the slashes around these segments are encoded.
    """
    segments = name.key.split("/")
    if name.key in (".", ".."):
        raise Refused("InvalidKey", f"browsers cannot open a link to the key {name.key!r}; copy it to another key")
    dotted = not {".", ".."}.isdisjoint(segments)
    return f"/{quote(name.bucket, safe='')}/{quote(name.key, safe='' if dotted else '/')}"
