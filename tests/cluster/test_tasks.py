"""Work in other tasks, and in a thread."""

import contextvars
import threading

import pytest
import trio

from cluster.errors import Refused
from cluster.tasks import (
    in_thread,
    leaf_exceptions,
    move_on_after_unfrozen_time,
    open_first_error_nursery,
    open_unwrapping_nursery,
)


def test_errors_of_nested_groups_are_found():
    one, two, three = ValueError(), KeyError(), OSError()
    assert list(leaf_exceptions(ExceptionGroup("", [one, ExceptionGroup("", [two, three])]))) == [one, two, three]
    assert list(leaf_exceptions(one)) == [one]


async def test_tasks_are_awaited_unless_the_block_fails_and_its_error_is_in_no_group():
    ended = trio.Event()

    async def end():
        await trio.lowlevel.checkpoint()
        ended.set()

    async def fail():
        async with open_unwrapping_nursery() as nursery:
            nursery.start_soon(trio.sleep_forever)
            raise Refused("NoSuchKey", "there is none")

    async with open_unwrapping_nursery() as nursery:
        nursery.start_soon(end)
    assert ended.is_set()
    with pytest.raises(Refused):
        await fail()


async def test_a_call_runs_in_another_thread_with_the_context_of_its_caller():
    role = contextvars.ContextVar("role")
    role.set("member")
    assert await in_thread(threading.get_ident) != threading.get_ident()
    assert await in_thread(role.get) == "member"
    with pytest.raises(ZeroDivisionError):
        await in_thread(divmod, 1, 0)


async def test_a_cancel_prevents_a_call_but_does_not_abandon_one_that_has_begun():
    on_loop, cancelled, results = trio.lowlevel.current_trio_token().run_sync_soon, threading.Event(), []

    def work():
        on_loop(scope.cancel)
        on_loop(cancelled.set)
        return cancelled.wait()

    with trio.CancelScope() as scope:
        results.append(await in_thread(work))
        await in_thread(results.append, "never")
    assert (results, scope.cancelled_caught) == ([True], True)


async def fail_during_cancel(cancel, error):
    async with open_first_error_nursery() as nursery:
        nursery.start_soon(trio.sleep_forever)
        cancel()
        raise error


async def test_calls_that_fail_at_once_on_two_levels_raise_one_error():
    async def fail():
        async with open_first_error_nursery() as nursery:
            nursery.start_soon(fail_during_cancel, lambda: None, Refused("DisksChanged", "inner"))
            raise Refused("DisksChanged", "outer")

    with pytest.raises(Refused, match="outer"):
        await fail()


async def test_a_cancel_hides_the_refusal_of_a_call_but_not_a_defect():
    with trio.CancelScope() as scope:
        await fail_during_cancel(scope.cancel, Refused("DisksChanged", "too late"))
    assert scope.cancelled_caught
    with pytest.RaisesGroup(KeyError), trio.CancelScope() as scope:
        await fail_during_cancel(scope.cancel, KeyError())


async def test_a_pause_does_not_use_up_the_time_of_a_last_step_such_as_the_audit_logs(autojump_clock):
    with move_on_after_unfrozen_time(1) as scope:
        await trio.sleep(0.1)
        autojump_clock.jump(60)
        resumed = trio.current_time()
        await trio.sleep_forever()
    assert scope.cancelled_caught
    assert trio.current_time() - resumed == pytest.approx(0.8)
