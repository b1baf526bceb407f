"""Replication polls and retries without long waits in these tests."""

import pytest


@pytest.fixture(autouse=True)
def _short_polls(monkeypatch):
    monkeypatch.setattr("api.steward.replication.POLL_S", 0.02)
    monkeypatch.setattr("api.steward.replication.IDLE_POLL_S", 0.02)
    monkeypatch.setattr("api.steward.replication.RETRY_S", 0.02)
    monkeypatch.setattr("api.cli.objects.replication._POLL_S", 0.02)
    monkeypatch.setattr("api.replication.link.PROBE_S_MAX", 0.1)
    monkeypatch.setattr("api.replication.link.RETRY_S_MAX", 0.1)
