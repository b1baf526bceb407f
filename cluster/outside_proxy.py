"""The HTTP proxy for services outside the cluster.

The section `[outbound]` names one proxy for all of them. Only the audit webhook, tracing and the import fall back to
the variables https_proxy, http_proxy, all_proxy and no_proxy: a variable that a host has set for other programs must
not cut a cluster off from its Vault.
"""

import contextlib
import ipaddress
import os
from base64 import b64encode
from typing import NamedTuple
from urllib.parse import unquote_to_bytes, urlsplit

import msgspec

from cluster.errors import Refused

_FORM = "http://[USER:PASSWORD@]HOST:PORT"
"""Messages show this instead of the address, which may have a password."""


class OutboundConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """The URL of the `proxy`, and the hosts, domains and networks that are reached directly. The files in
    `ca_folder` have authorities that are trusted besides the system's."""

    proxy: str = ""
    no_proxy: tuple[str, ...] = ()
    ca_folder: str = ""

    def invalid(self) -> str | None:
        """Why the section cannot be used, or None."""
        if self.ca_folder and not self.ca_folder.startswith("/"):
            return "outbound.ca_folder must begin with /"
        return f"outbound.proxy must be like {_FORM}" if self.proxy and _parsed(self.proxy) is None else None


class Proxy(NamedTuple):
    """An HTTP proxy, and the headers that authenticate to it."""

    host: str
    port: int
    headers: dict[str, str]

    @property
    def header_lines(self) -> str:
        """The headers as they stand in a request."""
        return "".join(f"{name}: {value}\r\n" for name, value in self.headers.items())


_settings = OutboundConfig()


def set_proxy(settings: OutboundConfig) -> None:
    """Apply the section to this whole process, before it calls any service."""
    global _settings  # noqa: PLW0603 - like the variables, it is a property of the process
    _settings = settings


def further_authorities() -> list[str]:
    """The files in the section's `ca_folder`; none if this host lacks that folder."""
    with contextlib.suppress(OSError), os.scandir(_settings.ca_folder) as entries:
        return sorted(entry.path for entry in entries if entry.is_file())
    return []


def proxy_url(url: str) -> str | None:
    """The URL of the section's proxy for a service; empty if the service is exempt, and None if no proxy is set."""
    if not _settings.proxy:
        return None
    return "" if _is_exempt(url, ",".join(_settings.no_proxy)) else _settings.proxy


def proxy_for(url: str) -> Proxy | None:
    """The section's proxy for a service, None for a direct connection."""
    return _parsed(proxy_url(url) or "")


def environment_proxy_for(url: str) -> Proxy | None:
    """The proxy that the variables name for a service, None for a direct connection. Raises Refused (BadProxy)."""
    from urllib.request import getproxies_environment  # slow to import

    scheme, variables = urlsplit(url).scheme, getproxies_environment()
    address = variables.get(scheme) or variables.get("all")
    if not address or _is_exempt(url, variables.get("no", "")):
        return None
    if (proxy := _parsed(address if "://" in address else f"http://{address}")) is None:
        raise Refused("BadProxy", f"{scheme}_proxy or all_proxy is not {_FORM}")
    return proxy


def _parsed(address: str) -> Proxy | None:
    with contextlib.suppress(ValueError):
        proxy = urlsplit(address)
        if proxy.scheme == "http" and proxy.hostname and proxy.hostname.encode("idna"):
            login = unquote_to_bytes(f"{proxy.username}:{proxy.password or ''}")
            headers = {"Proxy-Authorization": f"Basic {b64encode(login).decode()}"} if proxy.username else {}
            return Proxy(proxy.hostname, proxy.port or 80, headers)
    return None


def _is_exempt(url: str, no_proxy: str) -> bool:
    """Whether no_proxy has `*`, the host, one of its domains, or a network with its address."""
    host, port = urlsplit(url).hostname or "", urlsplit(url).port
    for entry in no_proxy.lower().replace(",", " ").split():
        name = entry.removeprefix("*.").lstrip(".")
        if name in ("*", host, f"{host}:{port}") or host.endswith(f".{name}"):
            return True
        with contextlib.suppress(ValueError):
            if ipaddress.ip_address(host) in ipaddress.ip_network(name.strip("[]"), strict=False):
                return True
    return False
