"""Sends an operator API request that may take hours to complete (`api.operator.maintenance.slow_work`)."""

from typing import Any

import msgspec

from api.operator.schema import LateFailure
from cluster.errors import OutcomeUnknown, Unavailable, WireError, error_from_wire
from trilith._client.http import HttpClient
from trilith._client.settings import ConnectionSettings


def post_long_running_request[T](
    access: ConnectionSettings,
    path: str,
    body: msgspec.Struct,
    shape: type[T],
    *,
    changes: bool,
    headers: dict[str, str] | None = None,
) -> T:
    """Send a long-running POST request, wait for it, and return its result decoded as `shape`.

    Raises the errors of `HttpClient.call`. A lost connection raises OutcomeUnknown if the request `changes` something,
    and Unavailable otherwise.
    """
    with HttpClient(access) as client:
        response = client.send_json("POST", path, body, headers=headers)
        try:
            document = msgspec.json.decode(response.body(), type=dict[str, Any])
        except (OutcomeUnknown, msgspec.DecodeError) as error:
            lost = OutcomeUnknown if changes else Unavailable
            raise lost(
                "ConnectionLost", "the connection was lost before the result arrived; run this command again"
            ) from error
    if "error" in document:
        late = msgspec.convert(document, LateFailure).error
        raise error_from_wire(WireError(late.kind, late.code, late.message, detail={"status": str(late.status)}))
    return msgspec.convert(document, shape)
