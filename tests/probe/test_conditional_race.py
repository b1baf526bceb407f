"""Of 16 concurrent conditional S3 writes to one key exactly one succeeds, also while leaders are killed.

The clients retry like SDKs: a request without a response, or with 503, is repeated with the same
`amz-sdk-invocation-id`. So each client gets the outcome of its first attempt. The bucket is versioned, which shows that
only the winner's write had an effect.
"""

import http.client
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from random import Random

import pytest

from api.protocols.s3.protocol import xml
from chaos.harness.processes import ClusterProcesses
from tests.driver import IS_SEEDED, Http
from tests.http_response import HttpResponse
from tests.polling import block_until
from tests.probe.conftest import leader_of
from tests.seeded import random_bytes

CLIENTS = 16
OUTCOME_S = 60.0
"""How long a client retries: an election takes a few seconds at most."""

INTERRUPTED_S = 0.4
"""A race that takes longer had to wait for an election; others take a tenth of this."""

ENABLED = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


@dataclass(frozen=True)
class Outcome:
    """The final response to one client."""

    status: int
    etag: str


class Racers:
    """16 clients of one cluster, and a thread that kills its leader."""

    def __init__(self, roles: ClusterProcesses, seed: int) -> None:
        self._roles = roles
        self._http = Http(roles.access())
        self._random = Random(seed)
        self._pool = ThreadPoolExecutor(CLIENTS + 1)
        self.races = 0
        self.kills = 0
        self.interrupted = 0

    def close(self) -> None:
        """End the threads."""
        self._pool.shutdown()

    def put(self, target: str, body: bytes, headers: dict[str, str] | None = None) -> Outcome:
        """Send a PUT, and retry it while there is no response or 503."""
        named = {"amz-sdk-invocation-id": random_bytes(16).hex(), **(headers or {})}

        def send() -> HttpResponse:
            try:
                return self._http.s3("PUT", target, body, named)
            except OSError, http.client.HTTPException:
                return HttpResponse(503, {}, b"no response")

        reply = block_until(send, lambda reply: reply.status != 503, timeout_s=OUTCOME_S)
        return Outcome(reply.status, reply.headers.get("etag", ""))

    def race(self, key: str, headers: dict[str, str], *, kill: bool) -> tuple[int, str]:
        """Let all clients write at once; returns the winner's number and its object's ETag.

        All bodies differ: if the winner wrote the bytes that were there before, the ETag would match again.
        """
        self.races += 1
        bodies = [f"race {self.races} by {number}".encode() for number in range(CLIENTS)]
        start = threading.Barrier(CLIENTS + kill)

        def run(number: int) -> Outcome:
            start.wait()
            return self.put(f"/default/{key}", bodies[number], headers)

        began = time.monotonic()
        running = [self._pool.submit(run, number) for number in range(CLIENTS)]
        if kill:
            self._kill_leader(start)
        outcomes = [each.result() for each in running]
        self.interrupted += kill and time.monotonic() - began > INTERRUPTED_S
        won = [number for number, outcome in enumerate(outcomes) if outcome.status == 200]
        assert len(won) == 1, (key, headers, outcomes)
        assert {outcome.status for outcome in outcomes} <= {200, 412}, outcomes
        found = self._http.s3("GET", f"/default/{key}")
        assert (found.status, found.body) == (200, bodies[won[0]])
        assert found.headers["etag"] == outcomes[won[0]].etag
        return won[0], found.headers["etag"]

    def _kill_leader(self, start: threading.Barrier) -> None:
        leader = leader_of(self._roles)
        start.wait()
        time.sleep(self._random.uniform(0, 0.001 if IS_SEEDED else 0.03))  # at some point of the race
        self._roles.kill(leader)
        self.kills += 1
        self._roles.start(leader)

    def versions(self) -> dict[str, int]:
        """The number of versions of each key."""
        counted: dict[str, int] = {}
        target = "/default?versions="
        while True:
            page = xml.parse(self._http.s3("GET", target).body, "ListVersionsResult")
            for node in page.all("Version"):
                key = node.value("Key") or ""
                counted[key] = counted.get(key, 0) + 1
            if page.value("IsTruncated") != "true":
                return counted
            marker, version = page.value("NextKeyMarker"), page.value("NextVersionIdMarker")
            target = f"/default?key-marker={marker}&version-id-marker={version}&versions="


@pytest.fixture
def racers(folder: Path) -> Iterator[Racers]:
    """Clients of a cluster whose default bucket is versioned."""
    with ClusterProcesses(folder) as roles:
        found = Racers(roles, seed=1)
        assert found.put("/default?versioning=", ENABLED).status == 200
        yield found
        found.close()


def run_rounds(racers: Racers, rounds: int, kill_every: int) -> None:
    """In each round, race to create a new key, and to replace an existing object."""
    kept, expected = "", {}
    for number in range(rounds):
        kill = number % kill_every == kill_every - 1
        key = f"new-{number}"
        racers.race(key, {"If-None-Match": "*"}, kill=kill)
        expected[key] = 1
        kept = kept or racers.put("/default/kept", b"first").etag
        _, kept = racers.race("kept", {"If-Match": kept}, kill=kill)
    expected["kept"] = rounds + 1
    assert racers.versions() == expected


@pytest.mark.simulated
def test_exactly_one_of_16_clients_wins_each_race_while_leaders_are_killed(racers: Racers) -> None:
    run_rounds(racers, 6, kill_every=3)
    assert racers.kills == 4
    assert racers.interrupted, "no kill interrupted a race"


@pytest.mark.probe
@pytest.mark.soak
def test_exactly_one_of_16_clients_wins_each_of_many_races_while_leaders_are_killed(racers: Racers) -> None:
    run_rounds(racers, 100, kill_every=4)
    assert racers.kills == 50
    assert racers.interrupted > 10, "too few kills interrupted a race"
