"""Runs a function in a forked child process, because a damaged database can crash LMDB and a drive can hang.

Use this only in a process that has not started any threads yet. As a side benefit, whatever the function reads and
allocates does not stay in the member's memory.
"""

import faulthandler
import os
import select
import signal
from collections.abc import Callable
from typing import NoReturn

import msgspec

from cluster.errors import Corrupt, Refused, Unavailable
from cluster.process import CRASH_SIGNALS, make_parent_death_hook, release_inherited_files
from metaraft.state.machine import UnknownMeaning


def run_in_child_process[T](function: Callable[[], T], result: type[T], timeout_s: float | None = None) -> T:
    """Call `function` in a forked child process, and return its result, converted to the type `result`.

    Refused, UnknownMeaning and OSError from the function are re-raised. Any other error, or a crash, raises Corrupt.
    Raises Unavailable (NotChecked) after the timeout, or if the child was killed.
    """
    kind, *values = msgspec.msgpack.decode(
        _fork_and_read_response(lambda: msgspec.msgpack.encode(_call_and_capture_error(function)), timeout_s)
    )
    if kind:
        raise {"refused": Refused, "unknown": UnknownMeaning, "system": OSError, "corrupt": Corrupt}[kind](*values)
    return msgspec.convert(values[0], result)


def _fork_and_read_response(function: Callable[[], bytes], timeout_s: float | None) -> bytes:
    (ours, theirs), tie = os.pipe(), make_parent_death_hook()
    if (child := os.fork()) == 0:
        tie()
        _run_child_and_exit(function, theirs)
    os.close(theirs)
    with open(ours, "rb") as pipe:
        poll = select.poll()
        poll.register(pipe, select.POLLIN)
        if not poll.poll(None if timeout_s is None else 1000 * timeout_s):
            os.kill(child, signal.SIGKILL)  # does not wait for the child, which can exit only once its drive responds
            raise Unavailable("NotChecked", "the metadata could not be checked, because a drive does not respond")
        response = pipe.read()
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if -code in CRASH_SIGNALS:
        raise Corrupt("StoreRot", f"the process that read the database crashed with {signal.Signals(-code).name}")
    if code:
        raise Unavailable("NotChecked", f"the process that read the metadata exited with code {code}")
    return response


def _run_child_and_exit(function: Callable[[], bytes], pipe: int) -> NoReturn:
    code = 1
    try:
        faulthandler.disable()
        release_inherited_files({pipe})  # a child that hangs must hold no lock
        with open(pipe, "wb") as opened:
            opened.write(function())
        code = 0
    finally:
        os._exit(code)


def _call_and_capture_error(function: Callable[[], object]) -> tuple[object, ...]:
    try:
        return "", function()
    except (Refused, Corrupt) as error:
        return "refused" if isinstance(error, Refused) else "corrupt", error.code, error.message
    except UnknownMeaning as error:
        return "unknown", str(error)
    except OSError as error:
        return "system", error.errno, error.strerror or str(error), error.filename and str(error.filename)
    except Unavailable:
        raise
    except Exception as error:  # noqa: BLE001 - damaged pages can cause any kind of error
        return "corrupt", "StoreRot", f"the database cannot be read: {error!r}"
