"""Finds a cluster's object or operator port from the URL of either port. No request of this module carries a key.

A proxy or a container may publish the ports under other numbers, and another program may then be using the number that
the cluster reports. A port is therefore used only after it has identified itself as the same cluster.
"""

from contextlib import suppress
from dataclasses import replace
from urllib.parse import urlsplit

from trilith._addresses import format_listen_address
from trilith._client.http import ATTEMPTS, HttpClient, decode, http_status_of
from trilith._client.settings import ConnectionSettings
from trilith._errors import Corrupt, Refused, TrilithError, Unavailable
from trilith._protocol.ports import PORTS_PATH, PortName, PortsDocument

_TIMEOUT_S = 20.0
"""The timeout for probing a port. It is needed because a firewall may silently drop the packets."""

_DOCUMENT_BYTES_MAX = 64 * 1024

_ADVICE = {
    "operator": "To open it, run `trilith settings set s3.public_operator=true` in a shell on any host. If it has "
    "another URL, as behind a proxy, give that URL to --endpoint, or to `trilith login --operator-endpoint`",
    "object": "Give the URL that S3 clients use",
}


def find_settings_for_port(access: ConnectionSettings, wanted: PortName) -> ConnectionSettings:
    """Return the connection settings for the `wanted` port of the cluster that `access` reaches.

    A server that does not report its ports, such as a proxy that hides them, is assumed to be the wanted port. Raises
    Unavailable (CannotConnect) if the given URL is down, and Unavailable (PortClosed) if the wanted port is
    unreachable.
    """
    given = fetch_ports_document(access)
    if given is None:
        return access
    if given.serves == wanted:
        return replace(access, confirmed=True)
    urls = [_url_with_port(url, given.numbers[wanted]) for url in access.endpoints]
    other = replace(access, endpoint=urls[0], fallbacks=tuple(urls[1:]), confirmed=True)
    try:
        found = fetch_ports_document(other, attempts=1)
    except TrilithError as error:
        reason = error.message
    else:
        if found is not None and (found.cluster_id, found.serves) == (given.cluster_id, wanted):
            return other
        reason = f"another server responds at {', '.join(urls)}"
    raise Unavailable("PortClosed", f"the {wanted} port is not open to this machine ({reason}). {_ADVICE[wanted]}")


def fetch_ports_document(access: ConnectionSettings, attempts: int = ATTEMPTS) -> PortsDocument | None:
    """Fetch the document in which a server describes its ports, or return None if it has none.

    Raises Unavailable if the server cannot be reached.
    """
    timeout_s, attempts = min(_TIMEOUT_S, access.timeout_s or _TIMEOUT_S), min(attempts, access.attempts or attempts)
    try:
        with HttpClient(replace(access, confirmed=True, timeout_s=timeout_s, attempts=attempts)) as client:
            return _request_ports_document(client)
    except Corrupt:
        return None
    except Refused as error:
        if not http_status_of(error):
            raise
        return None


def is_same_cluster(one: HttpClient, other: HttpClient) -> bool:
    """Return whether two clients reach the same Trilith cluster, under whatever names and on whichever hosts. A server
    that does not identify itself counts as another store."""
    with suppress(TrilithError):
        first = _request_ports_document(one, repeatable=False)
        return first.cluster_id == _request_ports_document(other).cluster_id
    return False


def _request_ports_document(client: HttpClient, *, repeatable: bool = True) -> PortsDocument:
    response = client.call("GET", PORTS_PATH, presigned=True, repeatable=repeatable)
    response.body_bytes_max = _DOCUMENT_BYTES_MAX
    return decode(response, PortsDocument)


def _url_with_port(url: str, port: int) -> str:
    parts = urlsplit(url)
    return f"{parts.scheme}://{format_listen_address(parts.hostname or '', port)}"
