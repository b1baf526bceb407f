"""Slow and rate-limited webhooks in virtual time, behind the real sender and the real order of attempts."""

from itertools import count
from types import SimpleNamespace

import httpx2
import pytest
import trio

from api.core.events.senders import Destination, Message, webhook
from api.core.feed.window import DeliveryWindow
from api.runtime.outbound.http import ExternalHttpClient
from cluster.errors import Unavailable


@pytest.fixture
def deliver(monkeypatch):
    """Delivers events to `respond`, which gets a key and returns the head of a response. Returns the calls' times."""

    async def run(respond, events=100, until_s=3600):
        calls, errors, window, ended = [], set(), DeliveryWindow(0, 32), trio.lowlevel.ParkingLot()
        window.add([SimpleNamespace(revision=n, number=n, key=str(n)) for n in range(1, events + 1)], bool)

        async def post(request):
            calls.append(trio.current_time())
            await trio.sleep(0.002)
            status, *fields = (await respond(int(request.content))).split("\r\n")
            headers = [field.split(": ") for field in fields]
            return httpx2.Response(int(status[:3]), headers=headers, stream=httpx2.ByteStream(b""))

        def open_client(*arguments, **options):
            client = ExternalHttpClient(*arguments, **options)
            client._transport = httpx2.MockTransport(post)
            return client

        async def attempt(change):
            try:
                await sender.send(Message(change.key, change.key, change.key.encode()))
                window.finish(change)
            except Unavailable as error:
                errors.add(error.message)
                window.fail(change, trio.current_time())
            ended.unpark()

        monkeypatch.setattr(webhook, "ExternalHttpClient", open_client)
        destination = Destination("http://127.0.0.1/", signing_secret=webhook.new_signing_secret())
        with trio.move_on_after(until_s):
            async with webhook.connect(destination) as sender, trio.open_nursery() as nursery:
                while window.cursor < events:
                    while change := window.take_next_change(trio.current_time()):
                        nursery.start_soon(attempt, change)
                    with trio.move_on_at(window.next_attempt_at):
                        await ended.park()
        return SimpleNamespace(
            calls=calls, errors=errors, delivered=window.cursor + window.finished_changes_after_cursor
        )

    return run


@pytest.mark.parametrize(("work_s", "fast"), [(1, 0), (1, 100), (3, 0), (8, 0), (14, 0)])
async def test_a_webhook_with_one_worker_gets_100_events_in_under_150_calls(deliver, autojump_clock, work_s, fast):
    busy_until, numbers = 0, count(1)

    async def respond(_):  # it also works on a request whose client has given up
        nonlocal busy_until
        busy_until = max(busy_until, trio.current_time()) + (work_s if next(numbers) > fast else 0)
        await trio.sleep_until(busy_until)
        return "200 OK"

    done = await deliver(respond, fast + 100)
    assert done.delivered == fast + 100
    assert len(done.calls) < fast + 150


@pytest.mark.parametrize("work_s", [0.05, 8])
async def test_a_webhook_with_many_workers_gets_32_requests_at_once(deliver, autojump_clock, work_s):
    async def respond(_):
        await trio.sleep(work_s)
        return "200 OK"

    calls = (await deliver(respond, 200)).calls
    assert max(sum(at <= other < at + work_s for other in calls) for at in calls) == 32


@pytest.mark.parametrize("refusal", ["429 -", "429 -\r\nRetry-After: 1", "503 -\r\nRetry-After: 1"])
@pytest.mark.parametrize(("allowed", "period_s"), [(1, 1), (5, 1), (1, 0.1), (20, 10)])
async def test_a_rate_limit_is_found_and_used(deliver, autojump_clock, refusal, allowed, period_s):
    taken = []

    async def respond(_):
        if len(taken) >= allowed and trio.current_time() < taken[-allowed] + period_s:
            return refusal
        taken.append(trio.current_time())
        return "200 OK"

    done = await deliver(respond, until_s=3 * 100 * period_s / allowed)
    assert done.delivered == 100
    assert len(done.calls) < 150


@pytest.mark.parametrize(
    ("refusal", "retries_at", "reason"),
    [("503 -\r\nretry-after: 90", [90, 180], "requested a pause"), ("410 -", [60, 180], "`trilith target remove`")],
)
async def test_no_key_is_sent_during_a_pause(deliver, autojump_clock, refusal, retries_at, reason):
    async def respond(_):
        return refusal

    done = await deliver(respond, until_s=200)
    assert [round(at) for at in done.calls] == [0] * 4 + retries_at
    assert [reason in error for error in done.errors] == [True]


async def test_an_event_that_always_times_out_slows_no_others(deliver, autojump_clock):
    async def respond(key):
        await trio.sleep(60 if key == 1 else 1)
        return "200 OK"

    assert (await deliver(respond, 1000, until_s=45)).delivered == 999
