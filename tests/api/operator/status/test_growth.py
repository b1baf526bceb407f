"""The forecast of the space, and the buckets that grow."""

import time

import msgspec
import pytest

from api.operator.growth import UsageSample, growth_between_samples, samples_to_retain
from api.operator.schema import GrowthFacts
from tests.api.operator.status.watched import watched

DAY_S = 86400


def test_the_rate_is_that_of_about_the_last_day_on_the_same_drives():
    kept = []
    for hour in range(101):
        used = 10 * max(0, hour - 48)
        kept = samples_to_retain(
            kept, last := UsageSample(3600 * hour, 10_000, used, {"logs": used // 2, "old": 999 - hour})
        )
    assert growth_between_samples(kept[0], last, 480) == GrowthFacts(28 * 3600, 240, 2 * DAY_S, {"logs": 120})
    assert growth_between_samples(last, UsageSample(last.at_s + DAY_S, 10_000, 0, {}), 480).full_in_s is None
    for other in (UsageSample(0, 10_000, 0, {}), UsageSample(last.at_s, 20_000, 0, {})):
        assert samples_to_retain(kept, other) == [other]


def test_little_time_gives_no_rate_and_a_few_hours_give_no_distant_forecast():
    def growth(hours, free_bytes):
        return growth_between_samples(
            UsageSample(0, 10**6, 0, {}), UsageSample(3600 * hours, 10**6, 10 * hours, {}), free_bytes
        )

    assert [growth(hours, 480) for hours in (0, 5 / 60, 5.9)] == [None] * 3
    assert growth(6, 480) == GrowthFacts(6 * 3600, 240, 2 * DAY_S, {})
    assert growth(6, 24_000).full_in_s is None
    assert growth(24, 24_000).full_in_s == pytest.approx(100 * DAY_S, abs=1)


async def test_the_status_continues_the_samples_of_an_earlier_process():
    async with watched(2) as w:
        space, run = (await w.facts())["capacity"], w.cluster.config.path("run")
        run.mkdir(exist_ok=True)
        earlier = UsageSample(time.time() - DAY_S, space["bytes_total"], -space["bytes_total"], {})
        (run / "api-1.growth.json").write_bytes(msgspec.json.encode([earlier]))
        await w.cluster.apps.status.poll()
        await w.shows(
            "ok",
            0,
            "the drives will be full in about",
            "a day in the last day",
            "default: 9.8 KiB of objects",
            in_full=True,
        )
