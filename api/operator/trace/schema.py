"""The JSON of a trace, and the messages that the processes exchange for it."""

import msgspec


class TracedRequest(msgspec.Struct, frozen=True):
    """A request that has ended at `time`. It has no query, header or body, because these may contain secrets. `user` is
    empty unless the request has proved a key."""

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

    `processes` have reported since the previous page. The requests of `unreachable` processes are missing, and so are
    the numbers in `dropped`, by process. With `gap`, an unknown number of additional requests may be missing.
    """

    requests: list[TracedRequest]
    cursor: str
    processes: list[str]
    unreachable: list[str]
    dropped: dict[str, int]
    gap: bool


class Watch(msgspec.Struct, frozen=True, array_like=True):
    """A reader's topic and filter. Each of `statuses` is the beginning of a status, such as `404` or `5`."""

    topic: str
    bucket: str = ""
    user: str = ""
    statuses: tuple[str, ...] = ()
    ms_min: int = 0

    def matches(self, request: TracedRequest) -> bool:
        """Whether a request passes all parts of the filter."""
        return (
            self.bucket in ("", request.bucket)
            and self.user in ("", request.user)
            and str(request.status).startswith(self.statuses or "")
            and request.ms >= self.ms_min
        )


class Batch(msgspec.Struct, array_like=True):
    """What one process reports to one reader. `dropped` counts the requests that it could not send.

    Extra processes (`api.operator.extras`) report under the name of their node. Each sends its `extra_pid`, and the
    first process sends the number of `extras`.
    """

    requests: list[TracedRequest] = []
    dropped: int = 0
    extra_pid: int = 0
    extras: int = 0
