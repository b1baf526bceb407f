"""Lets a host run `trilith check`. The check goes on there when the connection is lost, and Ctrl-C stops it."""

import secrets
import time
from collections.abc import Iterator
from contextlib import contextmanager

from api.admin.schema import CheckOutcome, CheckRequest, LatestCheck
from api.cli.output import say
from api.cli.slow_requests import post_slow
from api.client.endpoint import Access
from api.client.http import Client, decode
from api.client.progress import shown
from api.http.timestamps import iso_second
from cluster.errors import Refused, Unavailable, suppress_refused

POLL_S = 5.0


def check_remotely(access: Access, request: CheckRequest) -> CheckOutcome:
    """Start a check, and wait for its end. Raises as `Client.call`."""
    say("a host runs the check; Ctrl-C stops it, and after a lost connection `trilith check --latest` has the result")
    headers = {"Idempotency-Key": secrets.token_hex(16)}
    with _stopped_by_interrupt(access):
        while True:
            try:
                return post_slow(access, "/checks", request, CheckOutcome, changes=False, headers=headers)
            except Unavailable as error:
                if error.code != "ConnectionLost" or _read_latest(access).request != request:
                    raise
            time.sleep(POLL_S)


def wait_for_latest(access: Access) -> tuple[CheckRequest, CheckOutcome]:
    """Wait for the end of a host's latest check. Raises Refused (CheckFailed), and as `Client.call`."""
    first = found = _read_latest(access)
    if (request := first.request) is None:
        raise Refused("CheckFailed", "this host keeps no check; only the host that got the request has it")
    options = ("" if request.read is None else f" --read {request.read}".rstrip()) + " --repair" * request.repair
    say(shown(f"the check{options} began at {iso_second(first.began_ms)}" + "; Ctrl-C stops it" * first.running))
    with _stopped_by_interrupt(access):
        while found.running:
            time.sleep(POLL_S)
            if (found := _read_latest(access)).began_ms != first.began_ms:
                raise Refused("CheckFailed", "another host responds, or a later check has begun; run this again")
    if found.outcome is None:
        raise Refused("CheckFailed", found.error)
    return request, found.outcome


def _read_latest(access: Access) -> LatestCheck:
    with Client(access) as client, suppress_refused("MethodNotAllowed"):  # an earlier release keeps no check
        return decode(client.call("GET", "/checks"), LatestCheck)
    return LatestCheck()


@contextmanager
def _stopped_by_interrupt(access: Access) -> Iterator[None]:
    try:
        yield
    except KeyboardInterrupt:
        with Client(access, timeout_s=POLL_S, attempts=1) as client, suppress_refused("MethodNotAllowed"):
            client.call("DELETE", "/checks")
        raise
