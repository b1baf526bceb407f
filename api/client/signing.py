"""Signs the requests of one client (`api.runtime.http.signatures`), and adapts to each server's clock and release.

A server of release 0.2.0 or earlier needs the secret key itself. Without TLS, anyone on the network path can claim to
be such a server. The secret key is then sent only to the cluster of a local folder, or if the user has allowed it.
"""

import os
import secrets
import time
from email.message import Message

from api.client.endpoint import ConnectionSettings, print_once
from api.runtime.http.signatures import CHALLENGE, SECRET_SUFFIX, SERVER_TIME, Content, RequestKey, SignedFields
from cluster.errors import Refused

SEND_SECRET_VARIABLE = "TRILITH_SEND_SECRET"  # noqa: S105 - a variable name, not a secret


class Signer:
    """Signs REST requests with a client's keys, adapting to the server's clock and Trilith version."""

    def __init__(self, access: ConnectionSettings) -> None:
        self._access = access
        self._has_tls = access.endpoint.lower().startswith("https:")  # all endpoints use the same scheme
        self._clock_offset_s = 0.0
        self._earlier_releases: set[str] = set()

    def sign(
        self, endpoint: str, method: str, target: str, headers: dict[str, str], *, has_body: bool
    ) -> tuple[dict[str, str], RequestKey | None]:
        """Return the signed headers for one attempt, and the encryption key if the body must be encrypted."""
        access, sent = self._access, {name.lower(): value for name, value in headers.items()}
        if access.session_token:
            sent["x-amz-security-token"] = access.session_token
        if endpoint in self._earlier_releases:
            pair = f"{access.access_key}:{access.secret_key}".encode().decode("latin-1")  # http.client writes Latin-1
            return sent | {"Authorization": f"Bearer {pair}"}, None
        content: Content = "none" if not has_body else "plain" if self._has_tls or access.is_internal else "encrypted"
        claim = SignedFields(
            access.access_key, int(time.time() + self._clock_offset_s), secrets.token_hex(16), content, (*sent,)
        )
        key = RequestKey(access.secret_key, claim.nonce)
        sent |= {name: key.encrypt(sent[name].encode()).hex() for name in sent if name.endswith(SECRET_SUFFIX)}
        sent["Authorization"] = claim.authorization(claim.signature(access.secret_key, method, target, sent))
        return sent, key if content == "encrypted" else None

    def adapt_to_refused_signature(self, endpoint: str, refusal: Message) -> bool:
        """Adjust the clock offset or the authentication scheme from the headers of a response that refused a signature.
        Return whether to retry.

        Raises Refused (EarlierRelease) if the server is an old release that needs the secret key itself instead of a
        signature, and sending the key would be unsafe.
        """
        if (server_time := refusal.get(SERVER_TIME, "")[:12]).isdecimal():
            self._clock_offset_s = int(server_time) - time.time()
            return True
        challenges = ",".join(refusal.get_all("WWW-Authenticate", []))
        if 'realm="trilith"' not in challenges or CHALLENGE in challenges:
            return False
        if not self._has_tls:
            reason = f"{endpoint} responds like an earlier release, which needs the secret key itself"
            if not (self._access.directory or self._access.is_internal) and os.environ.get(SEND_SECRET_VARIABLE) != "1":
                advice = f"use https:// or --dir on a host, or set {SEND_SECRET_VARIABLE}=1 on a network that you trust"
                raise Refused("EarlierRelease", f"{reason}; the key was not sent; {advice}")
            print_once(f"warning: {reason}; sending it without TLS")
        self._earlier_releases.add(endpoint)
        return True
