"""The status section that checks, with this host's DNS resolver, whether the public URL survives the loss of a host."""

import socket
from collections.abc import Collection, Mapping
from contextlib import suppress
from urllib.parse import urlsplit

import trio

from api.operator.status.report import SectionReport, StatusInputs, StatusPollState
from api.steward.host_sync.registration import own_peer_check
from cluster.ports import is_loopback
from metaraft.protocol.model import SpaceInfo

CACHE_S = 60.0
"""How long the resolved addresses of a host name are cached."""

_DNS_TIMEOUT_S = 1.0


async def read(survey: StatusInputs, _space: SpaceInfo, report: SectionReport) -> None:
    """Report a public URL that resolves to one host only, or to a host that was removed from the cluster."""
    if not (url := survey.config.s3.public_url):
        return
    registry = own_peer_check(survey.config).current_registry()
    current = ({one.name for one in survey.facts.hosts} | {entry.host for entry in registry.active}) - {""}
    removed = registry.revoked_hosts - current - {""}
    if len(survey.facts.hosts) > 1 or removed:
        addresses = await _resolve_host_names({urlsplit(url).hostname or "", *current, *removed}, survey.memory)
        if text := describe_url_weakness(url, current, removed, addresses):
            report.add("advice", text, "settings", "set", "s3.public_url=NEW_URL")


def describe_url_weakness(
    url: str, current: Collection[str], removed: Collection[str], addresses: Mapping[str, set[str]]
) -> str:
    """Return what is wrong with the public URL, or the empty string. Does no I/O.

    An address that belongs to no host is assumed to be a proxy or a floating address.
    """
    name = urlsplit(url).hostname or ""
    found = addresses[name]
    foreign = found.difference(*(addresses[host] for host in current))
    if gone := sorted(host for host in removed if host == name or foreign & addresses[host]):
        return f"the public URL {url} leads to the removed host {', '.join(gone)}; correct its DNS records, or the URL"
    only = [host for host in sorted(current) if host == name or (found and found <= addresses[host])]
    if only and len(current) > 1:
        remedy = "use a name with the addresses of all hosts, or a floating address"
        return f"the public URL {url} leads only to {only[0]}, so its clients lose access if that host fails; {remedy}"
    return ""


async def _resolve_host_names(names: set[str], memory: StatusPollState) -> dict[str, set[str]]:
    """Resolve each name to its addresses. A DNS answer that arrives too late is used by a later status poll."""

    def resolve_name(name: str) -> None:
        with suppress(OSError, ValueError):
            found = {str(one[4][0]) for one in socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)}
            memory.addresses[name] = {one for one in found if not is_loopback(one)}

    with trio.move_on_after(_DNS_TIMEOUT_S):
        for name in names:
            if (now := trio.current_time()) >= memory.resolved_until.get(name, now):
                memory.resolved_until[name] = now + CACHE_S
                await trio.to_thread.run_sync(
                    resolve_name, name, abandon_on_cancel=True, limiter=memory.external_limiter
                )
    return {name: memory.addresses.get(name, set()) for name in names}
