"""Snapshots slow down while commits do, and only then."""

from types import SimpleNamespace

import trio

from metaraft.server.slowdown import DatabaseCopyThrottle


async def test_the_factor_follows_the_commits_during_a_snapshot(autojump_clock):
    slowdown, answers = DatabaseCopyThrottle(), []

    async def factor_after(commit_s, *, is_sending=True):
        reply = slowdown.maybe_measure_reply_latency(SimpleNamespace(ok=answers.append), trio.current_time())
        await trio.sleep(commit_s)
        reply.ok(b"done")
        slowdown.adjust_slowdown_factor(is_sending=is_sending)
        return slowdown.factor

    assert await factor_after(0.1, is_sending=False) == 1  # a slow drive, which is no fault of a snapshot
    assert [await factor_after(one) for one in (0.2, 0.3, 0.3, 0.3, 0.3, 0.1)] == [1, 2, 4, 8, 8, 4]
    slowdown.adjust_slowdown_factor(is_sending=True)  # without clients
    assert slowdown.factor == 2
    assert answers == [b"done"] * 7
