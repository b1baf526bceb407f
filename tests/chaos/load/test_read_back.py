"""Each acknowledged write is read back from a versioned bucket, also a write that a later one has replaced."""

import pytest
import trio

from chaos.harness.http_client import ConnectionFailed, Response
from chaos.load import dialects
from chaos.load.history import ABSENT, Operation
from chaos.load.load import ClientLoad
from chaos.load.read_back import find_lost_writes
from trilith._client.settings import ConnectionSettings

ACCESS = ConnectionSettings("http://127.0.0.1:1", "a", "s")
MARKER = Response(405, {"x-delete-marker": "true"})


class Bucket:
    """A key that was put twice and then deleted. `responses` has the responses for each version; the last repeats."""

    def __init__(self) -> None:
        self.load = ClientLoad(ACCESS, clients=1, keys=1, seed=1)
        self.writes: dict[str, Operation] = {}
        self.responses: dict[str, list[Response | None]] = {}
        for version in ("old", "new"):
            body = self.load.contents.new_body("k", 100)
            response = Response(200, {"etag": f'"{version}"'}, body.generate_bytes())
            self.acknowledge("put", self.load.contents.add("k", version, body), version, response)
        self.acknowledge("delete", ABSENT, "marker", MARKER)

    def acknowledge(self, kind, value, version, response) -> None:
        self.writes[version] = write = self.load.history.begin_operation(kind, "k", value, 0, 0)
        write.end, self.load.version_ids[write], self.responses[version] = 1, version, [response]

    async def request(self, _method: str, path: str) -> Response:
        await trio.lowlevel.checkpoint()
        responses = self.responses[path.partition("?version=")[2]]
        if (response := responses.pop(0) if responses[1:] else responses[0]) is None:
            raise ConnectionFailed
        return response

    def close_nowait(self) -> None:
        """Nothing is open."""

    async def lost(self) -> dict[str, str]:
        found = await find_lost_writes(self.load, ACCESS)
        return {version: found[write] for version, write in self.writes.items() if write in found}


@pytest.fixture
def bucket(monkeypatch):
    made = Bucket()
    monkeypatch.setattr(dialects, "Connection", lambda _access: made)
    return made


async def test_nothing_is_lost_if_each_version_is_read_after_retries(bucket, autojump_clock):
    bucket.responses["old"][:0] = [None, Response(503)]
    assert await bucket.lost() == {}


@pytest.mark.parametrize(
    ("version", "response", "reason"),
    [
        ("old", Response(404), "GET of its version returns 404"),
        ("old", Response(503), "GET of its version returns 503"),
        ("old", MARKER, "GET of its version returns 405"),
        ("old", None, "the cluster did not respond"),
        ("old", Response(200, {"etag": '"old"'}, bytes(100)), "wrong bytes from offset 0 on"),
        ("old", Response(200, {"etag": '"new"'}), "its version has the content of another write"),
        ("marker", Response(404), "GET of its version returns 404"),
    ],
)
async def test_a_write_is_lost_unless_its_version_shows_it(bucket, autojump_clock, version, response, reason):
    bucket.responses[version] = [response]
    assert await bucket.lost() == {version: f"{reason} (version {version})" if response else reason}


async def test_a_write_is_lost_if_its_version_id_is_missing_or_was_issued_again(bucket):
    del bucket.load.version_ids[bucket.writes["old"]]
    first = bucket.writes["marker"]
    bucket.acknowledge("delete", ABSENT, "marker", MARKER)
    assert (await find_lost_writes(bucket.load, ACCESS)).keys() == {bucket.writes["old"], first}
