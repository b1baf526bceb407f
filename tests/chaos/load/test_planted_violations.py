"""The load on a store in memory that keeps its promises, or breaks one of them: each broken promise is found."""

import hashlib
import json
from random import Random
from urllib.parse import parse_qs, unquote, urlsplit

import pytest
import trio

from chaos.combined import violation_report
from chaos.harness.http_client import Response
from chaos.load import dialects
from chaos.load.load import FULL_MIX, ClientLoad
from chaos.load.verdict import count_lost_writes, find_violations
from trilith._client.settings import ConnectionSettings

DEFECTS = ("lost write", "stale read", "resurrected key", "incomplete list", "wrong bytes", "wrong range")

DEFECT_SHARE = 0.2
"""Share of operations that are wrong, if they can be."""

OBJECTS = "/buckets/default/objects"
UPLOADS = "/buckets/default/uploads"


class Store:
    """Objects in memory, with the part of the REST API that the load uses. An operation happens at one moment between
    its request and its response."""

    def __init__(self, defect: str = "") -> None:
        self.defect = defect
        self.random = Random(5)
        self.objects: dict[str, tuple[str, bytes]] = {}
        self.previous: dict[str, tuple[str, bytes]] = {}
        self.uploads: list[list[bytes]] = []

    def is_wrong(self, defect: str) -> bool:
        return self.defect == defect and self.random.random() < DEFECT_SHARE

    async def request(self, method: str, target: str, *, body: bytes = b"", headers: str = "") -> Response:
        await trio.sleep(self.random.uniform(0.001, 0.1))
        fields = dict(line.split(": ", 1) for line in headers.splitlines())
        url = urlsplit(target)
        query = {name: values[0] for name, values in parse_qs(url.query).items()}
        if url.path == OBJECTS:
            response = self.page(query["prefix"])
        elif url.path.startswith(UPLOADS):
            response = self.upload(method, url.path.removeprefix(UPLOADS).split("/")[1:], query["key"], body)
        else:
            key = unquote(url.path.removeprefix(f"{OBJECTS}/"))
            response = {"GET": self.get, "PUT": self.put, "DELETE": self.delete}[method](key, body, fields)
        await trio.sleep(self.random.uniform(0.001, 0.1))
        return response

    def page(self, prefix: str) -> Response:
        entries = [
            {"key": key, "size": len(data), "etag": etag, "created": ""}
            for key, (etag, data) in sorted(self.objects.items())
            if key.startswith(prefix) and not self.is_wrong("incomplete list")
        ]
        return Response(200, body=json.dumps({"objects": entries, "prefixes": [], "cursor": None}).encode())

    def upload(self, method: str, path: list[str], key: str, body: bytes) -> Response:
        match method, path:
            case "POST", []:
                self.uploads.append([])
                return Response(201, body=json.dumps({"upload_id": str(len(self.uploads) - 1)}).encode())
            case "PUT", [upload, _, _]:
                self.uploads[int(upload)].append(body)
                return Response(200)
            case "POST", [upload]:
                parts = self.uploads[int(upload)]
                digests = b"".join(hashlib.md5(part).digest() for part in parts)
                return self.store(key, f"{hashlib.md5(digests).hexdigest()}-{len(parts)}", b"".join(parts))
        raise ValueError(method, path)

    def put(self, key: str, body: bytes, headers: dict[str, str]) -> Response:
        etag, _ = self.objects.get(key, ("", b""))
        if ("If-None-Match" in headers and etag) or headers.get("If-Match", f'"{etag}"') != f'"{etag}"':
            return Response(412)
        if "X-Copy-Source" in headers:
            source = self.objects.get(unquote(headers["X-Copy-Source"]).removeprefix("default/"))
            if source is None:
                return Response(404)
            is_expected = headers["X-Copy-Source-If-Match"] == f'"{source[0]}"'
            return self.store(key, *source) if is_expected else Response(412)
        return self.store(key, hashlib.md5(body).hexdigest(), body)

    def store(self, key: str, etag: str, data: bytes) -> Response:
        if not self.is_wrong("lost write"):
            self.previous[key] = self.objects.get(key, (etag, data))
            self.objects[key] = etag, data
        return Response(200)

    def delete(self, key: str, _: bytes, __: dict[str, str]) -> Response:
        self.previous[key] = self.objects.pop(key, self.previous.get(key, ("", b"")))
        return Response(204)

    def get(self, key: str, _: bytes, headers: dict[str, str]) -> Response:
        if key not in self.objects and self.previous.get(key, ("",))[0] and self.is_wrong("resurrected key"):
            self.objects[key] = self.previous[key]
        if key not in self.objects:
            return Response(404)
        etag, data = (self.previous if self.is_wrong("stale read") else self.objects)[key]
        if "Range" not in headers:
            if self.is_wrong("wrong bytes"):
                data = data[:-1] + bytes([data[-1] ^ 1])
            return Response(200, {"etag": f'"{etag}"'}, data, len(data))
        first, last = map(int, headers["Range"].removeprefix("bytes=").split("-"))
        if first >= len(data):
            return Response(416)
        data = data[first + self.is_wrong("wrong range") : last + 1]
        return Response(206, {"etag": f'"{etag}"'}, data, len(data))

    def close_nowait(self) -> None:
        """Nothing is open."""


async def load_on(store: Store, monkeypatch: pytest.MonkeyPatch) -> ClientLoad:
    """Run the load for some (virtual) time, and read all keys."""
    monkeypatch.setattr(dialects, "Connection", lambda _access: store)
    access = ConnectionSettings("http://127.0.0.1:1", "a", "s")
    load = ClientLoad(access, access, clients=8, keys=12, seed=3, large=False, mix=FULL_MIX)
    with trio.move_on_after(20):
        await load.run()
    await load.read_back_all_keys()
    return load


@pytest.mark.slow
async def test_a_store_that_keeps_its_promises_has_no_violation(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    load = await load_on(Store(), monkeypatch)
    assert find_violations(load) == []
    assert count_lost_writes(load) == 0
    answered = {
        "PUT 200",
        "PUT if 412",
        "COPY 200",
        "COPY 412",
        "GET 200",
        "GET range 206",
        "LIST 200",
        "POST parts 200",
    }
    assert answered <= load.history.counts.keys()


@pytest.mark.parametrize("defect", DEFECTS)
@pytest.mark.exhaustive
async def test_each_broken_promise_is_found(
    defect: str, autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    load = await load_on(Store(defect), monkeypatch)
    assert find_violations(load)
    if defect.startswith("wrong"):
        assert any("wrong bytes from" in text or "bytes instead of" in text for text in load.history.violations)
    else:
        assert load.history.violations == []
        lines = violation_report.describe_nonlinearizable_keys(load.history.operations, [], 0.0)
        assert any("the last of these responses is impossible" in line for line in lines)
