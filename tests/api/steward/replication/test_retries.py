"""How often a version that fails is tried."""

import pytest

from api.steward.replication import retries
from api.steward.replication.link import RETRY_S_MAX
from metaraft.protocol.replication import BacklogEntry
from trilith._backoff import Backoff


def attempts_of_an_hour(*, has_uploaded, hastens=False, failed=False):
    found, waiting = (
        retries.RetrySchedule(Backoff(0.25, RETRY_S_MAX)),
        BacklogEntry("k", 1, False, 1, 0, 1, "error", failed),
    )
    for now in range(3600):
        if hastens:
            found.retry_all_keys_early(now)
        if found.is_due(waiting, now, with_others=now >= found.others_at):
            found.record_failure(waiting, now, uploads=int(has_uploaded))
            yield now


@pytest.mark.parametrize("hastens", [False, True])
@pytest.mark.parametrize("keys_max", [0, 1])
def test_no_version_is_uploaded_more_than_three_times_in_ten_minutes(monkeypatch, keys_max, hastens):
    monkeypatch.setattr(retries, "KEYS_MAX", keys_max)
    times = list(attempts_of_an_hour(has_uploaded=True, hastens=hastens))
    assert len(times) >= 12
    assert all(fourth - first > 600 for first, fourth in zip(times, times[3:], strict=False))


def test_a_new_steward_tries_a_failed_version_once_before_the_long_pause():
    assert list(attempts_of_an_hour(has_uploaded=True, failed=True))[:2] == [0, 540]


def test_other_failures_are_retried_each_minute():
    *_, before, last = attempts_of_an_hour(has_uploaded=False)
    assert last - before == 60
