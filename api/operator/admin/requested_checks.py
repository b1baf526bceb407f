"""Runs a check that was requested through the operator API, in a separate process (`BackgroundProcess`)."""

import sys

import msgspec
import trio

from api.operator.admin.requested_work import CHECK, BackgroundProcess, ProcessResult
from api.operator.admin.schema import CHECK_EXITS, CheckOutcome, CheckRequest, LatestCheck
from cluster.config import Config
from cluster.errors import Refused, Unavailable
from cluster.exit_codes import CommandExit

_STATES_BY_EXIT_CODE = {str(code): state for state, code in CHECK_EXITS.items()}


async def run_check(config: Config, request: CheckRequest, key: str) -> CheckOutcome:
    """Start a check and wait for its result. If the latest check has the idempotency `key`, wait for that check
    instead.

    Cancellation does not stop the check. Raises Refused if another check is running (CheckRunning), the bucket does not
    exist (NoSuchBucket) or the check fails (CheckFailed), and Unavailable (CheckFailed) if it cannot be started.
    """
    work = BackgroundProcess(config, CHECK)
    try:
        started = await trio.to_thread.run_sync(work.start, request, key, _check_command(config, request))
    except BlockingIOError:
        raise Refused(
            "CheckRunning", "a check is already running on this host; `trilith check --latest` waits for its result"
        ) from None
    except OSError as error:
        raise Unavailable("CheckFailed", f"the check cannot be started: {error}") from error
    return _outcome_of_process(request, await work.wait(started))


def latest_check(config: Config) -> LatestCheck:
    """Return the state of the latest check that was requested on this host. Blocks; call it in a thread."""
    work = BackgroundProcess(config, CHECK)
    if (started := work.read_latest_record()) is None:
        return LatestCheck()
    request, ended = msgspec.json.decode(started.request, type=CheckRequest), work.read_result(started)
    try:
        return LatestCheck(request, started.began_ms, ended is None, ended and _outcome_of_process(request, ended))
    except Refused as error:
        return LatestCheck(request, started.began_ms, error=error.message)


def _check_command(config: Config, request: CheckRequest) -> list[str]:
    arguments = config.base, msgspec.json.encode(request).decode()
    return [sys.executable, "-P", "-X", "utf8", "-m", "api.host.admin.check", *arguments]


def _outcome_of_process(request: CheckRequest, ended: ProcessResult) -> CheckOutcome:
    """Convert the exit code and output of a check's process into its outcome.

    Raises Refused if the bucket to read does not exist (NoSuchBucket), or if the check failed, was stopped or was
    superseded (CheckFailed).
    """
    if ended.is_replaced:
        raise Refused("CheckFailed", "a later check has replaced the result of this check")
    if ended.code in _STATES_BY_EXIT_CODE:
        return CheckOutcome(_STATES_BY_EXIT_CODE[ended.code], ended.report, ended.notes)
    if not ended.code:
        raise Refused("CheckFailed", "the check was stopped before it finished")
    if ended.code == str(CommandExit.NOT_FOUND) and request.read:
        raise Refused("NoSuchBucket", f"the bucket in {request.read!r} does not exist")
    raise Refused("CheckFailed", ": ".join((f"the check exited with code {ended.code}", *ended.notes[-1:])))
