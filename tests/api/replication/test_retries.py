"""How often a version that fails is tried."""

import pytest

from api.replication import retries
from api.replication.link import RETRY_S_MAX
from cluster.backoff import Backoff
from metaraft.protocol.replication import Waiting


def attempts_of_an_hour(*, has_uploaded):
    found, waiting = retries.Retries(Backoff(0.25, RETRY_S_MAX)), Waiting("k", 1, False, 1, 0, 1, "error")
    for now in range(3600):
        if found.is_due(waiting, now, with_others=now >= found.others_at):
            found.note_failure(waiting, now, has_uploaded=has_uploaded)
            yield now


@pytest.mark.parametrize("keys_max", [0, 1])
def test_no_version_is_uploaded_more_than_three_times_in_ten_minutes(monkeypatch, keys_max):
    monkeypatch.setattr(retries, "KEYS_MAX", keys_max)
    times = list(attempts_of_an_hour(has_uploaded=True))
    assert len(times) >= 12
    assert all(fourth - first > 600 for first, fourth in zip(times, times[3:], strict=False))


def test_other_failures_are_retried_each_minute():
    *_, before, last = attempts_of_an_hour(has_uploaded=False)
    assert last - before == 60
