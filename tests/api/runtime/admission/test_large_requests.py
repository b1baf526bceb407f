"""Within a small memory budget, few requests hold a listing or a large document."""

import pytest

from api.runtime.admission.request_slots import (
    AdmissionTicket,
    RequestSlots,
    acquire_large_document_slot,
    current_ticket,
)
from cluster.errors import Unavailable
from cluster.limits import Limits
from cluster.memory import memory_budget


async def test_a_request_has_one_place_until_its_response_begins(monkeypatch, autojump_clock):
    monkeypatch.setattr(memory_budget, "own_bytes", 0)
    places = RequestSlots(Limits())
    *served, late = (AdmissionTicket(places, 0.0, lambda _caller: None, caller="user") for _ in range(5))

    async def take(ticket):
        current_ticket.set(ticket)
        await acquire_large_document_slot()

    for ticket in served * 2:
        await take(ticket)
    with pytest.raises(Unavailable, match="4 concurrent listings"):
        await take(late)
    served[0].release_large_document_slot()
    await take(served[0])  # as a zip file does, which lists while it is sent
    await take(late)
