"""Replication polls and retries without long waits in these tests."""

import pytest

from chunkd.protocol.poll_schedule import PollSchedule
from cluster.limits import Timings


@pytest.fixture(autouse=True)
def _short_polls(monkeypatch):
    monkeypatch.setattr("api.steward.replication.worker.POLL_S", 0.02)
    monkeypatch.setattr("api.steward.replication.worker.IDLE_POLL_S", 0.02)
    monkeypatch.setattr("api.steward.replication.worker.RETRY_S", 0.02)
    monkeypatch.setattr("api.cli.objects.replication._POLL_S", 0.02)
    monkeypatch.setattr("api.steward.replication.link.PROBE_S_MAX", 0.1)
    monkeypatch.setattr("api.steward.replication.link.RETRY_S_MAX", 0.1)


@pytest.fixture(autouse=True)
def _usual_polls_of_disks(monkeypatch):
    """The short `reconnect_s` of a whole cluster is meant for retries. It would also poll each disk as often."""
    monkeypatch.setattr("api.core.data.nodes.PollSchedule", lambda _, skip: PollSchedule(Timings().reconnect_s, skip))
