"""The HTTP proxy for services outside the cluster.

The `[outbound]` section specifies one proxy for all of them. Only the audit and alert webhooks, tracing and the
import fall back to the variables https_proxy, http_proxy, all_proxy and no_proxy, because a variable that was set for
other programs must not cut a cluster off from its Vault.
"""

import contextlib
import ipaddress
import os
from base64 import b64encode
from urllib.parse import unquote_to_bytes, urlsplit
lazy from urllib.request import getproxies_environment

import msgspec

from cluster.errors import Refused
from trilith._proxy import Proxy as Proxy  # noqa: PLC0414 - re-exported

_PROXY_URL_FORM = "http://[USER:PASSWORD@]HOST:PORT"
"""The form of a proxy URL. Messages show this instead of the actual URL, which may contain a password."""


class OutboundConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """Settings for connections to external services."""

    proxy: str = ""
    """The HTTP proxy for S3 targets, webhooks, NATS, AMQP, Redis, Vault, OpenID Connect issuers and traces:
    `http://[USER:PASSWORD@]HOST:PORT`."""
    no_proxy: tuple[str, ...] = ()
    """Destinations that bypass the proxy: hosts, `HOST:PORT`, domains, and networks (for URLs with an IP address)."""
    ca_folder: str = ""
    """The absolute path of a folder with CA certificates that are trusted in addition to the system's."""

    def invalid(self) -> str | None:
        """Return the reason why the section is invalid, or None if it is valid."""
        if self.ca_folder and not self.ca_folder.startswith("/"):
            return "outbound.ca_folder must begin with /"
        return (
            f"outbound.proxy must be like {_PROXY_URL_FORM}"
            if self.proxy and _parse_proxy_url(self.proxy) is None
            else None
        )


_settings = OutboundConfig()


def apply_outbound_config(settings: OutboundConfig) -> None:
    """Apply the `[outbound]` section to this entire process. Call it before contacting any external service."""
    global _settings  # noqa: PLW0603 - process-wide, like the proxy environment variables
    _settings = settings


def additional_ca_files() -> list[str]:
    """Return the paths of the CA certificates in `outbound.ca_folder`, or an empty list if the folder is missing."""
    with contextlib.suppress(OSError), os.scandir(_settings.ca_folder) as entries:
        return sorted(entry.path for entry in entries if entry.is_file())
    return []


def proxy_url(url: str) -> str | None:
    """Return the configured proxy URL for a service: empty if `no_proxy` exempts it, and None if no proxy is set."""
    if not _settings.proxy:
        return None
    return "" if _bypasses_proxy(url, ",".join(_settings.no_proxy)) else _settings.proxy


def configured_proxy_for_url(url: str) -> Proxy | None:
    """Return the configured proxy for a service, or None for a direct connection."""
    return _parse_proxy_url(proxy_url(url) or "")


def environment_proxy_for_url(url: str) -> Proxy | None:
    """Return the proxy that the environment variables specify for a service, or None for a direct connection.

    Raises Refused (BadProxy) if the variable is not an http:// URL.
    """
    scheme, variables = urlsplit(url).scheme, getproxies_environment()
    address = variables.get(scheme) or variables.get("all")
    if not address or _bypasses_proxy(url, variables.get("no", "")):
        return None
    if (proxy := _parse_proxy_url(address if "://" in address else f"http://{address}")) is None:
        raise Refused("BadProxy", f"the variable {scheme}_proxy or all_proxy is not {_PROXY_URL_FORM}")
    return proxy


def _parse_proxy_url(address: str) -> Proxy | None:
    with contextlib.suppress(ValueError):
        proxy = urlsplit(address)
        if proxy.scheme == "http" and proxy.hostname and proxy.hostname.encode("idna"):
            login = unquote_to_bytes(f"{proxy.username}:{proxy.password or ''}")
            headers = {"Proxy-Authorization": f"Basic {b64encode(login).decode()}"} if proxy.username else {}
            return Proxy(proxy.hostname, proxy.port or 80, headers)
    return None


def _bypasses_proxy(url: str, no_proxy: str) -> bool:
    """Return whether `no_proxy` matches the URL: by `*`, by host name, by parent domain or by network."""
    host, port = urlsplit(url).hostname or "", urlsplit(url).port
    for entry in no_proxy.lower().replace(",", " ").split():
        name = entry.removeprefix("*.").lstrip(".")
        if name in ("*", host, f"{host}:{port}") or host.endswith(f".{name}"):
            return True
        with contextlib.suppress(ValueError):
            if ipaddress.ip_address(host) in ipaddress.ip_network(name.strip("[]"), strict=False):
                return True
    return False
