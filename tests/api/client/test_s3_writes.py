"""Every transition of a copy's lock, against the rules of the state machine."""

from itertools import product
from types import SimpleNamespace

import pytest

from api.client import s3_writes
from api.client.s3_writes import strengthen_object_lock
from api.protocols.s3.formats.locks import BYPASS, parse_legal_hold, parse_retention
from api.protocols.s3.protocol import xml
from cluster.errors import Refused
from metaraft.protocol.locks import Lock, Retention
from metaraft.state.locks import check_retention_not_weakened

NOW_S = 2_000_000_000
RETENTIONS = {"--": None} | {
    mode[0] + name: Retention(mode, (NOW_S + left_s) * 1000)
    for mode in ("GOVERNANCE", "COMPLIANCE")
    for name, left_s in {"x": -1, "0": 30, "1": 1000, "2": 2000}.items()
}
"""Retentions that have ended (x), are about to end (0), and last (1, 2)."""

WANTED = "-- Gx G0 G1 G2 Cx C0 C1  C2"
RESULTS = {
    "--": "-- -- -- G1 G2 -- -- C1  C2",
    "Gx": "Gx Gx Gx G1 G2 Gx Gx C1  C2",
    "G0": "G0 G0 G0 G1 G2 G0 G0 C1! C2!",
    "G1": "G1 G1 G1 G1 G2 G1 G1 C1! C2!",
    "G2": "G2 G2 G2 G2 G2 G2 G2 C2! C2!",
    "Cx": "Cx Cx Cx G1 G2 Cx Cx C1  C2",
    "C0": "C0 C0 C0 no no C0 C0 C1  C2",
    "C1": "C1 C1 C1 C1 C2 C1 C1 C1  C2",
    "C2": "C2 C2 C2 C2 C2 C2 C2 C2  C2",
}
"""By the current retention. `!` needs the bypass, and `no` is refused until the current retention has ended."""


class Store:
    """One version, in a store that refuses each request for a bypass without the right."""

    def __init__(self, lock, may_bypass):
        self.retention, self.hold, self.may_bypass_governance_retention, self.requests = (
            lock.retention,
            bool(lock.hold),
            may_bypass,
            0,
        )

    def send_bytes(self, _method, _path, body, query, headers):
        assert query["versionId"] == "v"
        self.requests += 1
        new = parse_retention(xml.parse(body, "Retention"), NOW_S) if "retention" in query else self.retention
        state, bypass = SimpleNamespace(passed_ms=NOW_S * 1000, clock=None), BYPASS in headers
        if (bypass and not self.may_bypass_governance_retention) or check_retention_not_weakened(
            state, self.retention, new, bypass=bypass
        ):
            raise Refused("AccessDenied", "denied", detail={"status": "403"})
        self.retention = new
        if "legal-hold" in query:
            self.hold = parse_legal_hold(xml.parse(body, "LegalHold"))
        return SimpleNamespace(body=bytes)


@pytest.mark.parametrize("name", RESULTS)
def test_a_lock_is_raised_with_the_fewest_requests_and_permissions(name, monkeypatch):
    monkeypatch.setattr(s3_writes, "time", SimpleNamespace(time=lambda: NOW_S))
    row, holds = zip(WANTED.split(), RESULTS[name].split(), strict=True), (None, False, True)
    for (asked, result), held, hold, may_bypass in product(row, holds, holds, (False, True)):
        present, wanted = Lock(RETENTIONS[name], held), Lock(RETENTIONS[asked], hold)
        store = Store(present, may_bypass)
        if result == "no" or (result.endswith("!") and not may_bypass):
            with pytest.raises(Refused, match="^denied" if result == "no" else "s3:BypassGovernanceRetention"):
                strengthen_object_lock(store, "/b/k", {"versionId": "v"}, present, wanted)
            assert (store.retention, store.hold) == (present.retention, bool(held or hold))
        else:
            assert strengthen_object_lock(store, "/b/k", {"versionId": "v"}, present, wanted) == bool(store.requests)
            assert (store.retention, store.hold) == (RETENTIONS[result[:2]], bool(held if hold is None else hold))
            assert store.requests == (result != name) + (store.hold != bool(held))
