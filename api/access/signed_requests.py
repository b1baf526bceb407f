"""Reduces a request of the command to the parts that its signature covers (`api.http.signatures`)."""

import time
from copy import replace

from api.http.messages import NO_BODY, Request, RequestBody
from api.http.signatures import SECRET_SUFFIX, TAG_BYTES, Claim, Decryption, RequestKey
from cluster.errors import Refused

SKEW_S_MAX = 15 * 60
"""How long a signature is valid before and after its time, as in S3."""

_UNSIGNED = ("authorization", "host", "user-agent")


def require_recent(claim: Claim) -> None:
    """Raises Refused (RequestTimeTooSkewed)."""
    now = int(time.time())
    if (skew_s := abs(now - claim.signed_at)) > SKEW_S_MAX:
        message = f"the time of the signature is {skew_s} s from the server's clock; at most {SKEW_S_MAX} s are allowed"
        raise Refused("RequestTimeTooSkewed", message, detail={"server_time": str(now)})


def as_signed(request: Request, claim: Claim, key: RequestKey) -> Request:
    """The request decrypted, and without anything that was added on its way. Raises Refused (InvalidHeader)."""
    headers = {name: request.headers[name] for name in (*claim.names, *_UNSIGNED) if name in request.headers}
    for name, value in headers.items():
        if name.endswith(SECRET_SUFFIX):
            try:
                headers[name] = key.decrypt(bytes.fromhex(value)).decode()
            except ValueError:
                raise Refused("InvalidHeader", f"{name} of a signed request must be encrypted") from None
    match claim.content:
        case "none":
            return replace(request, headers=headers, body=NO_BODY, length=0)
        case "plain":
            return replace(request, headers=headers)
        case "encrypted":
            length = max(0, (request.length or 0) - TAG_BYTES) or None  # with 0, a handler might not read the tag
            return replace(request, headers=headers, body=_Decrypted(request.body, key), length=length)


class _Decrypted:
    """The plain bytes of an encrypted body. Raises Refused (BadDigest) in place of the last byte of a changed body."""

    def __init__(self, body: RequestBody, key: RequestKey) -> None:
        self._pieces = aiter(body)
        self._decryption = Decryption(key.cipher())
        self._is_whole = False

    def __aiter__(self) -> "_Decrypted":
        return self

    async def __anext__(self) -> bytes:
        while not self._is_whole:
            piece = await anext(self._pieces, None)
            try:
                plain = self._decryption.end() if piece is None else self._decryption.feed(piece)
            except ValueError:
                raise Refused("BadDigest", "the body was changed on its way to the server") from None
            self._is_whole = piece is None
            if plain:
                return plain
        raise StopAsyncIteration
