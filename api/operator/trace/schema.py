"""The JSON of a trace, and the messages that the processes exchange for it."""

import msgspec


class TracedRequest(msgspec.Struct, frozen=True):
    """A traced request that finished at `time`.

    The query, headers and body are omitted, because they may contain secrets. `user` is empty unless the request was
    authenticated.
    """

    time: str
    process: str
    request_id: str
    client: str
    user: str
    operation: str
    method: str
    bucket: str
    path: str
    status: int
    code: str
    ms: float
    received_bytes: int
    sent_bytes: int


class TracePage(msgspec.Struct):
    """The requests since the previous page. Pass `cursor` with the same filter for the next page, within 10 seconds.

    `processes` lists the API processes that have reported since the previous page. The requests of the `unreachable`
    processes are missing. `dropped` counts other missing requests, by process. If `gap` is true, an unknown number of
    additional requests may be missing.
    """

    requests: list[TracedRequest]
    cursor: str
    processes: list[str]
    unreachable: list[str]
    dropped: dict[str, int]
    gap: bool


class TraceFilter(msgspec.Struct, frozen=True, array_like=True):
    """The relay topic and the filter of a trace reader. Each of `statuses` is a status prefix, such as `404` or `5`."""

    topic: str
    bucket: str = ""
    user: str = ""
    statuses: tuple[str, ...] = ()
    ms_min: int = 0

    def matches(self, request: TracedRequest) -> bool:
        """Return whether a request passes all parts of the filter."""
        return (
            self.bucket in ("", request.bucket)
            and self.user in ("", request.user)
            and str(request.status).startswith(self.statuses or "")
            and request.ms >= self.ms_min
        )


class TraceBatch(msgspec.Struct, array_like=True):
    """The traced requests that one process sends to one reader. `dropped` counts the requests that it could not send.

    Extra processes (`api.operator.extras`) report under the name of their node. Each sends its `extra_pid`, and the
    first process sends the number of `extras`.
    """

    requests: list[TracedRequest] = []
    dropped: int = 0
    extra_pid: int = 0
    extras: int = 0
