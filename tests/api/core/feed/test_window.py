"""The order of a follower's attempts."""

import math
from random import Random

import pytest

from api.core.feed.window import CHANGES_MAX, DOWN_AFTER_FAILURES, PROBE_S_MAX, DeliveryWindow
from metaraft.protocol.feed import Change


def changes(keys, first=0):
    return [Change(2 * number + 2, 0, "put", key, 0, number=number) for number, key in enumerate(keys, first)]


def window_of(keys, parallel=4):
    window = DeliveryWindow(0, parallel)
    window.add(changes(keys), lambda change: change.key != "unwanted")
    return window


def taken(window, now=0.0):
    return list(iter(lambda: window.take_next_change(now), None))


def test_keys_run_in_parallel_and_each_in_order():
    window = window_of(["a", "a", "unwanted", "b", "c"], parallel=2)
    a, b = taken(window)
    assert (a.key, b.key, window.cursor, window.finished_changes_after_cursor) == ("a", "b", 1, 1)
    window.finish(b)
    assert ([change.key for change in taken(window)], window.cursor, window.finished_changes_after_cursor) == (
        ["c"],
        1,
        2,
    )
    window.finish(a)
    assert ([change.revision for change in taken(window)], window.cursor) == ([4], 3)


def test_a_failing_key_holds_back_no_other_and_finished_changes_take_no_free_space():
    window = window_of(["bad"])
    window.fail(window.take_next_change(0), 0)
    for change in changes(map(str, range(3 * CHANGES_MAX)), first=1):
        assert window.has_capacity
        window.add([change], bool)
        window.finish(window.take_next_change(0))
    assert (window.cursor, window.finished_changes_after_cursor, window.failing) == (1, 3 * CHANGES_MAX, 1)
    window.add(changes(["bad"] * CHANGES_MAX, first=3 * CHANGES_MAX + 1), bool)
    assert not window.has_capacity


def test_a_target_that_is_down_gets_one_attempt_at_a_time_until_one_succeeds():
    window, now, attempts = window_of(map(str, range(400)), parallel=16), 0.0, 0
    while now < 100:
        for change in taken(window, now):
            window.fail(change, now)
            attempts += 1
        now = max(now, window.next_attempt_at)
    assert attempts <= 16 + DOWN_AFTER_FAILURES + 100 / PROBE_S_MAX
    [probe] = taken(window, now)
    window.finish(probe)
    assert len(taken(window, now)) == 16


def test_a_skipped_change_frees_its_key_at_once():
    window = window_of("aab")
    a, b = taken(window)
    window.fail(a, 0)
    window.skip_to_cursor(a.revision)
    assert ([change.revision for change in taken(window)], window.failing) == ([4], 0)
    window.skip_to_cursor(b.revision)
    window.fail(b, 0)
    assert (window.cursor, window.failing) == (b.revision, 0)


@pytest.mark.slow
@pytest.mark.sample(every=5)
@pytest.mark.parametrize("seed", range(20))
def test_random_histories_keep_the_order_and_an_exact_cursor(seed):
    draw, window, now = Random(seed), DeliveryWindow(0, 3), 0.0
    feed = changes(draw.choices("abcdefghijkl", k=200))
    left, running, read = [], [], 0
    while read < len(feed) or left or running:
        step = draw.random()
        if step < 0.1:
            window.add(page := feed[read : read + 9], bool)
            left, read = left + page, read + len(page)
        elif step < 0.12 and left:
            window.skip_to_cursor(cursor := draw.choice(left[:3]).revision)
            left = [change for change in left if change.revision > cursor]
        elif step < 0.6 and running:
            change = running.pop(draw.randrange(len(running)))
            if draw.random() < seed / 25:
                window.fail(change, now)
            else:
                window.finish(change)
                left = [other for other in left if other != change]
        elif (change := window.take_next_change(now)) is not None:
            assert change == next(other for other in left if other.key == change.key)
            assert change.key not in [other.key for other in running]
            running.append(change)
        elif left and not running:
            now = window.next_attempt_at
            assert now < math.inf
        after = [change for change in feed[:read] if change.revision > window.cursor]
        assert (after[:1], len(after) - window.finished_changes_after_cursor) == (left[:1], len(left))
