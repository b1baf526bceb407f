"""The request that the views of the operator API handle."""

import time
from typing import cast

import quart

from api.core.access.authorization_state import AuthorizationState
from api.core.access.call import Call
from api.core.access.principal import ANONYMOUS, Context, common_condition_keys
from api.protocols.rest.headers import reject_unknown_parameters
from api.runtime.http.messages import Request, parse_query
from api.runtime.http.quart_adapter import AdaptedRequest
from trilith._protocol.signatures import RequestKey

NO_STORE = {"cache-control": "no-store"}


class OperatorRequest(AdaptedRequest):
    """A request to the operator port. `api.operator.app` sets its caller before the view runs."""

    principal = ANONYMOUS
    administers = False
    key: RequestKey | None = None
    """The encryption key of the request body, if the body was encrypted. The response is then encrypted with this key
    too, because it may contain a new secret."""

    def __init__(self, message: Request) -> None:
        super().__init__(message)
        self._authorization_state = AuthorizationState[Call]()

    def parameters(self, *known: str) -> dict[str, str]:
        """Return the query parameters. Raises Refused (InvalidArgument) if a parameter is repeated or not in
        `known`."""
        query = parse_query(self.message.query)
        reject_unknown_parameters(query, *known)
        return query

    def call(self, idempotency: str | None = None) -> Call:
        """Return the context for the operation that this request starts.

        Metadata reads and commits that use the context also confirm that the request's authorization is still valid.
        """
        message = self.message
        return Call(
            self.principal,
            message.deadline,
            message.request_id,
            idempotency,
            authorization=self._authorization_state,
            notes=message.notes,
            administers=self.administers,
        )

    def context(self, conditions: dict[str, str] | None = None) -> Context:
        """Return the context in which policy conditions are evaluated. `conditions` replace or add condition keys."""
        return Context(
            self.message.client, lambda: common_condition_keys(self.message, time.time()) | (conditions or {})
        )


request = cast("OperatorRequest", quart.request)
"""The request that is being handled."""
