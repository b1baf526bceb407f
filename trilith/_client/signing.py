"""Signs the requests of one client (`trilith._protocol.signatures`), and adapts to the server's clock."""

import secrets
import time
from email.message import Message

from trilith._client.settings import ConnectionSettings
from trilith._protocol.signatures import SECRET_SUFFIX, SERVER_TIME, Content, RequestKey, SignedFields


class Signer:
    """Signs REST requests with a client's keys, adapting to the server's clock."""

    def __init__(self, access: ConnectionSettings) -> None:
        self._access = access
        self._has_tls = access.endpoint.lower().startswith("https:")  # all endpoints use the same scheme
        self._clock_offset_s = 0.0

    def sign(
        self, method: str, target: str, headers: dict[str, str], *, has_body: bool
    ) -> tuple[dict[str, str], RequestKey | None]:
        """Return the signed headers for one attempt, and the encryption key if the body must be encrypted."""
        access, sent = self._access, {name.lower(): value for name, value in headers.items()}
        if access.session_token:
            sent["x-amz-security-token"] = access.session_token
        content: Content = "none" if not has_body else "plain" if self._has_tls or access.is_internal else "encrypted"
        claim = SignedFields(
            access.access_key, int(time.time() + self._clock_offset_s), secrets.token_hex(16), content, (*sent,)
        )
        key = RequestKey(access.secret_key, claim.nonce)
        sent |= {name: key.encrypt(sent[name].encode()).hex() for name in sent if name.endswith(SECRET_SUFFIX)}
        sent["Authorization"] = claim.authorization(claim.signature(access.secret_key, method, target, sent))
        return sent, key if content == "encrypted" else None

    def adapt_to_refused_signature(self, refusal: Message) -> bool:
        """Adjust the clock offset from the headers of a response that refused a signature. Return whether to retry."""
        if not (server_time := refusal.get(SERVER_TIME, "")[:12]).isdecimal():
            return False
        self._clock_offset_s = int(server_time) - time.time()
        return True
