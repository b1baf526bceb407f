"""Decides how an edge or a standby protects its connection to the object port (`api.runtime.server.site_links`).

* At an `http` URL, it uses TLS with the link's key, and trusts no certificate. Only loopback stays plain.
* At an `https` URL, it offers the key too. A proxy that terminates TLS ignores the key, and shows a certificate.
* Only a link whose token is from version 0.5.0 continues in plain if the peer does not speak TLS. The status reports
  such a link.
"""

import ssl
from functools import cached_property
from urllib.parse import urlsplit

from api.protocols.origin.addresses import origin_tls_context
from api.protocols.origin.token import EdgeToken
from api.runtime.http.messages import Request
from api.runtime.server.site_links import LinkIdentity, LinkKind, LinkRefusal, derive_link_key, link_key_id
from cluster.ports import is_loopback

LINK = "x-trilith-link"
"""Request header of a call: `exposed` if the caller's URL `is_exposed`, and otherwise `protected`. Only the caller
knows that, because a proxy hides its address and its TLS. Version 0.5.0 does not send the header."""

PLAIN_S = 30.0
"""How long a link that has fallen back to plain HTTP stays there, before it tries TLS again."""

NO_TLS_ADVICE = (
    "it does not accept an encrypted link. Upgrade that site; if a proxy is in between, use its https URL or the "
    "address of a host"
)

PLAIN_ADVICE = "upgrade the site that runs 0.5.0; if neither does, use https at the proxy between them"

_REFUSALS = {
    "TLSV1_ALERT_ACCESS_DENIED": LinkRefusal.OWN_CLUSTER,
    "TLSV1_ALERT_INSUFFICIENT_SECURITY": LinkRefusal.IS_STANDBY,
    "TLSV1_ALERT_INTERNAL_ERROR": LinkRefusal.NO_METADATA,
    "TLSV1_ALERT_UNKNOWN_PSK_IDENTITY": LinkRefusal.UNKNOWN_KEY,
}


class LinkTls:
    """The TLS contexts of a link whose secret has the hash `digest`. `caller` is as in `LinkIdentity`."""

    def __init__(self, token: EdgeToken, kind: LinkKind, digest: bytes, caller: str = "") -> None:
        self._token, self._key = token, derive_link_key(digest)
        self._identity = LinkIdentity(kind, token.name, link_key_id(self._key), caller)
        self.allows_plain = not token.requires_tls

    def context_for(self, url: str) -> ssl.SSLContext:
        """Return the context for a URL. Blocks, because it may read the system's CAs. Raises Refused (BadEdgeToken)."""
        return self._key_or_certificate if url.startswith("https:") else self._key_only

    @cached_property
    def _key_only(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        return self._offer_key(context)

    @cached_property
    def _key_or_certificate(self) -> ssl.SSLContext:
        return self._offer_key(origin_tls_context(self._token))

    def _offer_key(self, context: ssl.SSLContext) -> ssl.SSLContext:
        offer = self._identity.to_text(), self._key
        context.set_psk_client_callback(lambda _hint: offer)
        return context


def is_exposed(url: str) -> bool:
    """Return whether plain requests to this URL could be read on the network."""
    return url.startswith("http:") and not is_loopback(urlsplit(url).hostname or "")


def link_header(url: str) -> dict[str, str]:
    return {LINK: "exposed" if is_exposed(url) else "protected"}


def is_plain_call(request: Request) -> bool:
    """Return whether a call of an edge or a standby has crossed the network without encryption."""
    if request.tls_version:
        return False
    if LINK in request.headers:
        return request.headers[LINK] == "exposed"
    return "https" not in (request.scheme, request.headers.get("x-forwarded-proto")) and not is_loopback(request.client)


def is_response_not_tls(error: BaseException) -> bool:
    """Return whether a handshake has failed because the peer responded in another protocol."""
    return _openssl_reason(error) in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")


def find_link_refusal(error: BaseException) -> LinkRefusal | None:
    """Return the reason why the peer has refused the link's key, if that has caused the error."""
    return _REFUSALS.get(_openssl_reason(error))


def _openssl_reason(error: BaseException | None) -> str:
    while error is not None and not isinstance(error, ssl.SSLError):
        error = error.__cause__
    return getattr(error, "reason", None) or ""
