"""Reads through two edges are linearizable under overwrites, deletes, changed permissions, kills and flipped bits.

Each key is a register of the history, and so is the right of anonymous clients: each of their reads shows whether it
was granted. The bucket `kept` lets edges answer alone, so its reads are only checked for their bytes and for their end.
"""

import hashlib
import http.client
import json
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from random import Random

import pytest

from api.protocols.origin.protocol import CALL, CLIENT, CREDENTIAL, PREFIX
from chaos.load.contents import ContentRegistry
from chaos.load.history import ABSENT, History
from chaos.load.linearizability import check_key_history
from tests.driver import Http, trilith
from tests.polling import block_until
from tests.probe.conftest import leader_of
from tests.probe.edges import EdgeProcess

pytestmark = pytest.mark.probe

PATHS = [*(f"/strict/{number}" for number in range(4)), "/kept/0", "/kept/1"]
SECRET, RIGHT, GRANTED = "/secret/plan", "the right to read", 1
SIZES = (100, 70_000, 70_000, 600_000, 600_000, 1_500_000, 9_000_000)
READS_BETWEEN_FAULTS = 150
BROKEN = (OSError, http.client.HTTPException)


class Workload:
    def __init__(self, origin, edges):
        self.origin, self.edges = origin, edges
        self.history, self.contents = History(), ContentRegistry()
        self.is_past_deadline = threading.Event()
        self._lock = threading.Lock()

    def repeat(self, step, seed, pause_s):
        random = Random(seed)
        while not self.is_past_deadline.wait(pause_s):
            try:
                step(random)
            except BROKEN:
                self.count("broken")
                self.is_past_deadline.wait(0.05)

    def count(self, what):
        with self._lock:
            self.history.counts[what] += 1

    def record_read(self, key, value, began):
        self.history.begin_operation("get", key, value, began, 0).end = time.monotonic()

    def new_value(self, path, size):
        with self._lock:
            body = self.contents.new_body(path, size)
            data = body.generate_bytes()
            return data, self.contents.add(path, hashlib.md5(data).hexdigest(), body)

    def write(self, random):
        path, send = random.choice(PATHS), random.choice([self.origin, *(edge.http for edge in self.edges)])
        data, value = (b"", ABSENT) if random.random() < 0.2 else self.new_value(path, random.choice(SIZES))
        operation = self.history.begin_operation("put" if data else "delete", path, value, time.monotonic(), 0)
        if send.s3("PUT" if data else "DELETE", path, data).status < 300:
            operation.end = time.monotonic()
            self.count(operation.kind)

    def change_right(self, random):
        kind, value, access = random.choice([("put", GRANTED, "public-read"), ("delete", ABSENT, "private")])
        operation = self.history.begin_operation(kind, RIGHT, value, time.monotonic(), 0)
        if self.origin("PUT", "/buckets/strict/access", json.dumps({"access": access}).encode()).status == 200:
            operation.end = time.monotonic()
            self.count("right")

    def read(self, random):
        path, send = random.choice(PATHS), random.choice(self.edges).http
        is_anonymous, first = random.random() < 0.6, random.choice((0, 0, 7, 66_000))
        headers, began = {"range": f"bytes={first}-"} if first else {}, time.monotonic()
        got = send("GET", path, key=False, **headers) if is_anonymous else send.s3("GET", path, headers=headers)
        assert not [name for name in got.headers if name.startswith(PREFIX)]
        assert got.status in (200, 206, 404, 416, 503) or (got.status == 403 and is_anonymous), got
        self.count(got.status)
        if is_anonymous and path.startswith("/strict") and got.status != 503:
            self.record_read(RIGHT, ABSENT if got.status == 403 else GRANTED, began)
        if got.status == 404:
            self.record_read(path, ABSENT, began)
        elif got.status < 300:
            self.record_read(path, self.verified(path, got, first), began)
            self.count("read")
            self.count(re.sub(r"^\w+; |; ttl.*", "", got.headers["cache-status"]))

    def verified(self, path, got, first=0):
        etag = got.headers["etag"].strip('"')
        value = self.contents.value_number(path, etag)
        assert value is not None, f"{path} has another key's content"
        assert self.contents.describe_content_mismatch(etag, got.body, first) is None, path
        return value

    def ask_for_the_secret(self, random):
        """Its chunks are in the cache of the edge, because root has just read it there."""
        edge = random.choice(self.edges)
        if (own := edge.http.s3("GET", SECRET)).status == 200:
            self.verified(SECRET, own)
        for headers in ({}, {"range": "bytes=0-"}, {CALL: "blocks"}, {CREDENTIAL: "a:b", CLIENT: "10.0.0.1 https"}):
            got = edge.http("GET", SECRET, key=False, **headers)
            assert (got.status in (403, 503), len(got.body) < 1000) == (True, True), got
            self.count(f"secret {got.status}")


def flip_bits(edge, random):
    """Flip a few bits in each file of the cache."""
    for file in (edge.folder / "chunks").glob("*/*"):
        with suppress(FileNotFoundError), file.open("r+b") as opened:
            for at in (random.randrange(size) for _ in range(3) if (size := opened.seek(0, 2))):
                opened.seek(at)
                byte = opened.read(1)
                opened.seek(at)
                opened.write(bytes([byte[0] ^ 1 << random.randrange(8)]) if byte else b"")


def test_reads_through_two_edges_are_linearizable_and_have_no_wrong_byte(roles):
    random, origin = Random(35), Http(roles.access())
    for bucket in ("strict", "kept", "secret"):
        assert origin("PUT", f"/buckets/{bucket}").status == 201
    caching = ("--cache-control", "max-age=86400", "--access", "public-read", "--edge-responses")
    trilith("bucket", "set", "kept", *caching, access=roles.access())
    assert origin("PUT", "/buckets/strict/caching", b'{"cache_control": "max-age=86400"}').status == 200

    with EdgeProcess(roles, "large") as large, EdgeProcess(roles, "small", "16MiB") as small:
        work, edges = Workload(origin, (large, small)), (large, small)
        counts = work.history.counts
        assert origin.s3("PUT", SECRET, work.new_value(SECRET, 300_000)[0]).status == 200

        def kill_edge(edge):
            edge.kill()
            flip_bits(edge, random)
            edge.start()

        def kill_role(name):
            roles.kill(name)
            roles.restart_or_resume_processes()

        faults = [
            *(lambda edge=edge: flip_bits(edge, random) for edge in edges * 2),
            *(lambda edge=edge: kill_edge(edge) for edge in edges * 2),
            *(lambda name=name: kill_role(name) for name in ("api-1", "chunk-1")),
            lambda: kill_role(leader_of(roles)),
        ]
        random.shuffle(faults)
        steps = (
            [(work.read, 0)] * 3 + [(work.write, 0.1)] * 2 + [(work.change_right, 0.2), (work.ask_for_the_secret, 0.2)]
        )
        with ThreadPoolExecutor(len(steps)) as threads:
            clients = [threads.submit(work.repeat, step, seed, pause_s) for seed, (step, pause_s) in enumerate(steps)]
            try:
                for fault in (*faults, lambda: None):
                    enough = counts["read"] + READS_BETWEEN_FAULTS
                    block_until(lambda n=enough: counts["read"] >= n or any(one.done() for one in clients))
                    fault()
            finally:
                work.is_past_deadline.set()
            for client in clients:
                client.result()

        for edge in edges:
            for path in PATHS:
                final = origin.s3("GET", path)
                block_until(lambda edge=edge, path=path, final=final: _agree(edge, path, final))
        work.verified(SECRET, large.http.s3("GET", SECRET))
        flip_bits(large, random)
        work.verified(SECRET, large.http.s3("GET", SECRET))
        assert re.search(r"(?m)^trilith_edge_damaged_blocks_total\S* [1-9]", large.metrics())

    strict = {key: found for key, found in work.history.operations.items() if not key.startswith("/kept")}
    assert {key: check_key_history(found) for key, found in strict.items()} == dict.fromkeys(
        [*PATHS[:4], RIGHT], "linearizable"
    )
    seen = ("put", "delete", "right", 403, 404, 206, "secret 403", "hit", "fwd=stale; detail=hit", "fwd=miss")
    assert [what for what in seen if not counts[what]] == [], counts
    print(sum(map(len, strict.values())), "operations checked;", dict(counts))  # noqa: T201 - for `pytest -s`


def _agree(edge, path, final):
    got = edge.http("GET", path, key=False) if path.startswith("/kept") else edge.http.s3("GET", path)
    return got.status == final.status and (got.status == 404 or got.body == final.body)
