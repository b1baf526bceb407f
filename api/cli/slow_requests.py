"""Sends a request whose work may take hours (`api.operator.maintenance.slow_work`)."""

from contextlib import suppress

import msgspec

from api.client.endpoint import Access
from api.client.http import Client
from api.operator.schema import LateFailure
from cluster.errors import Corrupt, OutcomeUnknown, Refused, Unavailable

_ERRORS = {error.kind: error for error in (Refused, Unavailable, OutcomeUnknown, Corrupt)}


def post_slow[T](access: Access, path: str, body: msgspec.Struct, shape: type[T], *, changes: bool) -> T:
    """The result. Raises as `Client.call`. If the request `changes` something, a lost connection is OutcomeUnknown."""
    with Client(access) as client:
        response = client.send_json("POST", path, body)
        try:
            document = response.body()
            with suppress(msgspec.ValidationError):
                late = msgspec.json.decode(document, type=LateFailure).error
                raise _ERRORS[late.kind](late.code, late.message, detail={"status": str(late.status)})
            return msgspec.json.decode(document, type=shape)
        except (Unavailable, msgspec.DecodeError) as error:
            if isinstance(error, Unavailable) and error.code != "BrokenBody":
                raise
            lost = OutcomeUnknown if changes else Unavailable
            raise lost("ConnectionLost", "the response ended before the result; run this again") from error
