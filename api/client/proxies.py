"""Finds the HTTP proxy for an endpoint in the usual variables: https_proxy, http_proxy, all_proxy and no_proxy."""

import contextlib
import ipaddress
import urllib.request
from base64 import b64encode
from urllib.parse import unquote_to_bytes, urlsplit

from api.client.http import Proxy
from cluster.errors import Refused


def proxy_for(endpoint: str) -> Proxy | None:
    """The proxy that leads to the endpoint, None for a direct connection. Raises Refused (BadProxy)."""
    url, variables = urlsplit(endpoint), urllib.request.getproxies_environment()
    address = variables.get(url.scheme) or variables.get("all")
    if not address or _is_exempt(url.hostname or "", url.port, variables.get("no", "")):
        return None
    with contextlib.suppress(ValueError):
        proxy = urlsplit(address if "://" in address else f"http://{address}")
        if proxy.scheme == "http" and proxy.hostname:
            login = unquote_to_bytes(f"{proxy.username}:{proxy.password or ''}")
            headers = {"Proxy-Authorization": f"Basic {b64encode(login).decode()}"} if proxy.username else {}
            return Proxy(proxy.hostname, proxy.port or 80, headers)
    # The message omits the address, which may contain a password.
    raise Refused("BadProxy", f"{url.scheme}_proxy or all_proxy is not http://[USER:PASSWORD@]HOST:PORT")


def _is_exempt(host: str, port: int | None, no_proxy: str) -> bool:
    """Whether no_proxy has `*`, the host, one of its domains, or a network with its address."""
    for entry in no_proxy.lower().replace(",", " ").split():
        name = entry.removeprefix("*.").lstrip(".")
        if name in ("*", host, f"{host}:{port}") or host.endswith(f".{name}"):
            return True
        with contextlib.suppress(ValueError):
            if ipaddress.ip_address(host) in ipaddress.ip_network(name.strip("[]"), strict=False):
                return True
    return False
