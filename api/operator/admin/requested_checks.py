"""Runs a check for a request of the operator API, in a process of its own (`RequestedWork`)."""

import sys

import msgspec
import trio

from api.operator.admin.requested_work import CHECK, Ended, RequestedWork
from api.operator.admin.schema import CHECK_EXITS, CheckOutcome, CheckRequest, LatestCheck
from cluster.config import Config
from cluster.errors import Refused, Unavailable
from cluster.exit_codes import CommandExit

_STATES = {str(code): state for state, code in CHECK_EXITS.items()}


async def run_check(config: Config, request: CheckRequest, key: str) -> CheckOutcome:
    """Start a check, unless the latest check has this idempotency key, and wait for its end. A cancel does not stop the
    check. Raises Refused (CheckRunning, NoSuchBucket, CheckFailed), Unavailable (CheckFailed)."""
    work = RequestedWork(config, CHECK)
    try:
        started = await trio.to_thread.run_sync(work.start, request, key, _command(config, request))
    except BlockingIOError:
        raise Refused("CheckRunning", "this host already runs a check; `trilith check --latest` waits for it") from None
    except OSError as error:
        raise Unavailable("CheckFailed", f"the check cannot be started: {error}") from error
    return _outcome(request, await work.wait(started))


def latest_check(config: Config) -> LatestCheck:
    """The latest check that this host was asked for. Blocking."""
    work = RequestedWork(config, CHECK)
    if (started := work.latest()) is None:
        return LatestCheck()
    request, ended = msgspec.json.decode(started.request, type=CheckRequest), work.ended(started)
    try:
        return LatestCheck(request, started.began_ms, ended is None, ended and _outcome(request, ended))
    except Refused as error:
        return LatestCheck(request, started.began_ms, error=error.message)


def _command(config: Config, request: CheckRequest) -> list[str]:
    words = config.base, msgspec.json.encode(request).decode()
    return [sys.executable, "-P", "-X", "utf8", "-m", "api.host.admin.check", *words]


def _outcome(request: CheckRequest, ended: Ended) -> CheckOutcome:
    """Raises Refused (NoSuchBucket, CheckFailed)."""
    if ended.is_replaced:
        raise Refused("CheckFailed", "a later check has replaced the result of this check")
    if ended.code in _STATES:
        return CheckOutcome(_STATES[ended.code], ended.report, ended.notes)
    if not ended.code:
        raise Refused("CheckFailed", "the check was stopped before its end")
    if ended.code == str(CommandExit.NOT_FOUND) and request.read:
        raise Refused("NoSuchBucket", f"{request.read!r} names no bucket")
    raise Refused("CheckFailed", ": ".join((f"the check ended with code {ended.code}", *ended.notes[-1:])))
