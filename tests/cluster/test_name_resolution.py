"""Lookups with a slow name service."""

import socket
from queue import Queue

from cluster import name_resolution
from tests.polling import block_until


def test_after_a_slow_lookup_nobody_waits_and_a_new_address_still_arrives(monkeypatch):
    answers = Queue()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: [((answers.get(), 0),)])
    monkeypatch.setattr(name_resolution, "SLOW_S", 0.0)
    answers.put("10.0.0.1")
    assert name_resolution.resolve_host("slow.test") == name_resolution.resolve_host("slow.test") == ["10.0.0.1"]
    monkeypatch.setattr(name_resolution, "REFRESH_INTERVAL_S", float("inf"))
    answers.put("10.0.0.2")
    block_until(lambda: name_resolution.resolve_host("slow.test") == ["10.0.0.2"])
