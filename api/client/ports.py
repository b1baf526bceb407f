"""Finds one port of a cluster from the URL of either port. No request of this module carries a key.

A proxy or a container may publish the ports under other numbers, and another program may then have the number that the
cluster names. So a port is used only after it has responded as the same cluster.
"""

from dataclasses import replace
from urllib.parse import urlsplit

from api.client.endpoint import Access, find, find_remote
from api.client.http import ATTEMPTS, Client, decode, status_of
from api.runtime.http.ports import PORTS_PATH, PortName, PortsDocument
from cluster.errors import Corrupt, Refused, TrilithError, Unavailable
from cluster.ports import join_listen

_TIMEOUT_S = 20.0
"""A firewall may drop the packets to a port."""

_DOCUMENT_BYTES_MAX = 64 * 1024

_ADVICE = {
    "operator": "To open it, run `trilith settings set s3.public_operator=true` in a shell on any host. If it has "
    "another URL, as behind a proxy, give that URL to --endpoint, or to `trilith login --operator-endpoint`",
    "object": "Give the URL that S3 clients use",
}


def find_operator(directory: str | None, endpoint: str | None) -> Access:
    """The access to the operator port, for a command with these options. Raises as `find` and `find_port`."""
    return find_remote_operator(directory, endpoint) or find(directory, None, operator=True)


def find_remote_operator(directory: str | None, endpoint: str | None) -> Access | None:
    """As `find_operator`, but None if the command is to use the folder of a cluster on this host."""
    remote = find_remote(directory, endpoint, operator=True)
    return None if remote is None else find_port(remote, "operator")


def find_port(access: Access, wanted: PortName) -> Access:
    """The access to a port. A server that does not name its ports, as one of an earlier release, is assumed to be the
    wanted port. Raises Unavailable (CannotConnect, PortClosed)."""
    given = read_ports(access)
    if given is None:
        return access
    if given.serves == wanted:
        return replace(access, confirmed=True)
    urls = [_with_port(url, given.numbers[wanted]) for url in access.endpoints]
    other = replace(access, endpoint=urls[0], fallbacks=tuple(urls[1:]), confirmed=True)
    try:
        found = read_ports(other, attempts=1)
    except TrilithError as error:
        reason = error.message
    else:
        if found is not None and (found.cluster_id, found.serves) == (given.cluster_id, wanted):
            return other
        reason = f"another server responds at {', '.join(urls)}"
    raise Unavailable("PortClosed", f"the {wanted} port is not open to this machine ({reason}). {_ADVICE[wanted]}")


def read_ports(access: Access, attempts: int = ATTEMPTS) -> PortsDocument | None:
    """What the server says about its ports, or None if it has no such document. Raises Unavailable."""
    try:
        with Client(replace(access, confirmed=True), timeout_s=_TIMEOUT_S, attempts=attempts) as client:
            response = client.call("GET", PORTS_PATH, presigned=True)
            response.body_bytes_max = _DOCUMENT_BYTES_MAX
            return decode(response, PortsDocument)
    except Corrupt:
        return None
    except Refused as error:
        if not status_of(error):
            raise
        return None


def _with_port(url: str, port: int) -> str:
    parts = urlsplit(url)
    return f"{parts.scheme}://{join_listen(parts.hostname or '', port)}"
