"""A bank in a bucket: clients move money between objects with transactions, and an auditor takes snapshots.

Each account is an object whose body has its balance and the number of the transfer that wrote it. One more object, the
coin, is only ever renamed, and its key has that number. Every listing and every snapshot must show the same sum and
one coin. All requests form a history for `chaos.load.serializability`.
"""

import hashlib
import itertools
from collections import Counter
from collections.abc import Mapping, Sequence
from random import Random
from typing import Any, NamedTuple

import msgspec
import trio

from api.client.endpoint import Access
from api.client.names import Name
from api.client.paths import bucket_path, object_path
from chaos.harness.http_client import Connection, ConnectionFailed, NotSent, Response
from chaos.load.load import next_tick
from chaos.load.recovery_time import Progress
from chaos.load.serializability import FIRST, Transaction, contradiction, happened

BUCKET = "bank"
ACCOUNTS = tuple(f"account-{number:02d}" for number in range(48))
COIN = "coin"
FIRST_BALANCE = 1000

IN_CHUNKS = (*ACCOUNTS[::4], COIN)
CHUNK_BYTES = 5000
"""These objects are not inline (`limits.inline_bytes`), so a snapshot of them depends on garbage collection."""

SNAPSHOT_S = 1.0
SNAPSHOTS_KEPT = 12
"""The pause between two snapshots, and how many stay: most then outlast the horizon of the cluster."""

PATIENCE_S = 300.0
"""How long a request is repeated that must succeed at last."""

RETRY_S = 30.0
"""How long a transaction is repeated under its idempotency key, whose result is kept for a minute."""

_PAUSE_S = 0.05
_READS_MAX = 12  # at once in a snapshot
_MIX = {"transfer": 0.8, "list": 0.1, "rename": 0.1}


class _Content(NamedTuple):
    key: str
    value: int
    balance: int

    @property
    def body(self) -> bytes:
        return f"{self.key} {self.value} {self.balance}".ljust(CHUNK_BYTES * (self.key in IN_CHUNKS)).encode()

    @property
    def etag(self) -> str:
        return _etag(self.body)


class _Snapshot(NamedTuple):
    label: str
    alias: str
    values: dict[str, int]


class Bank:
    """The clients, and what they have seen. `counts` has the events by kind; `progress` gets each acknowledgement."""

    def __init__(self, accesses: Sequence[Access], seed: int, progress: Progress) -> None:
        self.history: list[Transaction] = []
        self.counts = Counter[str]()
        self._violations: list[str] = []
        self._accesses = accesses
        self._progress = progress
        self._random = Random(f"{seed} bank")
        self._numbers = itertools.count(FIRST + 1)
        self._contents: dict[str, _Content] = {}  # by ETag
        self._snapshots: list[_Snapshot] = []
        self._coin = FIRST  # the value that a client saw last

    async def open(self) -> None:
        """Create the bucket, the accounts and the coin."""
        await self._insist("PUT", bucket_path(BUCKET))
        for key in (*ACCOUNTS, COIN):
            content = self._content(key, FIRST, FIRST_BALANCE * (key != COIN))
            await self._insist("PUT", _path(BUCKET, key, FIRST), content.body)

    async def run(self, clients: int, interval_s: float = 0.0) -> None:
        """Run the clients and the auditor until cancelled; a client begins one operation in `interval_s` at most."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._audit)
            for _ in range(clients):
                nursery.start_soon(self._client, interval_s)

    async def check(self) -> list[str]:
        """After the faults: read the present and all snapshots once more. Returns all violations."""
        began = trio.current_time()
        if (values := await self._list_all(BUCKET)) is not None:
            self.history.append(Transaction("last listing", began, trio.current_time(), values))
            if found := contradiction(self.history):
                self._violations.append(f"not strictly serializable: {found}")
        for snapshot in self._snapshots:
            await self._read_again(snapshot)
        self.counts["unknown outcomes"] = sum(one.end is None for one in self.history)
        self.counts["unknown outcomes that took effect"] = sum(one.end is None for one in happened(self.history))
        return self._violations

    def _content(self, key: str, value: int, balance: int) -> _Content:
        content = _Content(key, value, balance)
        self._contents[content.etag] = content
        return content

    # ---- clients

    async def _client(self, interval_s: float) -> None:
        native = [Connection(access) for access in self._accesses]
        s3 = [Connection(access, s3=True) for access in self._accesses]
        try:
            while True:
                await next_tick(interval_s)
                match self._random.choices(list(_MIX), list(_MIX.values()))[0]:
                    case "transfer":
                        await self._transfer(native)
                    case "list":
                        await self._list(self._random.choice(native))
                    case _:
                        await self._rename(self._random.choice(s3))
        finally:
            for connection in native + s3:
                connection.close_nowait()

    async def _transfer(self, connections: Sequence[Connection]) -> None:
        """Move money between two accounts. Some transfers require a third to be unchanged, or rename the coin."""
        random, number = self._random, next(self._numbers)
        keys = random.sample(ACCOUNTS, random.randint(2, 3))
        read = [await self._get(random.choice(connections), key) for key in keys]
        if len(found := [one for one in read if one is not None]) < len(read):
            return
        transfer, amount = Transaction("transfer", trio.current_time()), random.randint(1, 100)
        operations: list[dict[str, object]] = []
        for old, change in zip(found, (-amount, amount, 0), strict=False):
            transfer.reads[old.key] = old.value
            operations.append({"op": "check", "bucket": BUCKET, "key": old.key, "if_match": old.etag})
            if change:
                transfer.writes[old.key] = number
                text = self._content(old.key, number, old.balance + change).body.decode()
                operations[-1] |= {"op": "put", "text": text}
        if random.random() < 0.1:
            transfer.reads[COIN], transfer.writes[COIN] = self._coin, number
            source = {"key": _key(COIN, self._coin)}
            operations.append({"op": "rename", "bucket": BUCKET, "key": _key(COIN, number), "source": source})
        body = msgspec.json.encode({"operations": operations})
        request = "POST", "/_trilith/transactions", body, f"Idempotency-Key: transfer-{number}\r\n"
        await self._write(transfer, random.choice(connections), *request)
        if transfer.end is None and random.random() < 0.5:
            self.counts["transfers repeated under their idempotency key"] += 1
            with trio.move_on_at(transfer.begin + RETRY_S):
                while transfer.end is None:
                    self._record(transfer, await self._send(random.choice(connections), *request))

    async def _rename(self, connection: Connection) -> None:
        """Rename the coin with S3's RenameObject."""
        old, new = self._coin, next(self._numbers)
        rename = Transaction("rename", trio.current_time(), None, {COIN: old}, {COIN: new})
        target, headers = f"/{BUCKET}/{_key(COIN, new)}?renameObject=", f"x-amz-rename-source: {_key(COIN, old)}\r\n"
        await self._write(rename, connection, "PUT", target, b"", headers)

    async def _write(
        self, write: Transaction, connection: Connection, method: str, target: str, body: bytes, headers: str
    ) -> None:
        """Send a write for the first time, and record its outcome."""
        self.history.append(write)
        response = await self._send(connection, method, target, body, headers)
        if response.status == 503 and b"OutcomeUnknown" not in response.body:
            write.end, write.reads, write.writes = write.begin, {}, {}  # nobody may ever see its values
        else:
            self._record(write, response)

    def _record(self, write: Transaction, response: Response) -> None:
        """Record the response to a write, unless it leaves the outcome open."""
        if response.status == 503:
            return
        write.end = trio.current_time()
        if response.status == 200:
            self.counts[f"{write.name}s"] += 1
            self._progress.note(write.begin, write.end)
            self._coin = write.writes.get(COIN, self._coin)
            return
        if response.status in (404, 412):
            self.counts[f"refused {write.name}s"] += 1
            number = msgspec.json.decode(response.body)["operation"] if write.name == "transfer" else 0
            write.outdated = list(write.reads.items())[number]
        else:
            self._violations.append(f"{write}: {response.status} {response.body[:300]!r}")
        write.reads, write.writes = {}, {}

    async def _get(self, connection: Connection, key: str) -> _Content | None:
        began = trio.current_time()
        response = await self._send(connection, "GET", _path(BUCKET, key, FIRST))
        content = None if response.status == 503 else self._known(f"GET {key}", key, _etag(response.body))
        if content is not None:
            self.history.append(Transaction("get", began, trio.current_time(), {key: content.value}))
        return content

    async def _list(self, connection: Connection) -> None:
        began = trio.current_time()
        response = await self._send(connection, "GET", f"{bucket_path(BUCKET)}/objects")
        if response.status != 503 and (values := self._balanced(BUCKET, response)) is not None:
            self.history.append(Transaction("listing", began, trio.current_time(), values))
            self.counts["listings"] += 1
            self._coin = values[COIN]

    # ---- the auditor

    async def _audit(self) -> None:
        """Take snapshots and list them. Read each in full before it is removed."""
        snapshots = f"{bucket_path(BUCKET)}/snapshots"
        for label in map(str, itertools.count()):
            await trio.sleep(SNAPSHOT_S)
            began = trio.current_time()
            response = await self._insist("POST", snapshots, msgspec.json.encode({"label": label}), again=409)
            ended = trio.current_time()
            if not (taken := _json(response)):
                listed = _json(await self._insist("GET", snapshots)).get("snapshots", ())
                taken = next((one for one in listed if one["label"] == label), {})
            if (values := await self._list_all(taken.get("alias", label))) is None:
                return
            self.history.append(Transaction("snapshot", began, ended, values))
            self.counts["snapshots"] += 1
            self._snapshots.append(_Snapshot(label, taken["alias"], values))
            if len(self._snapshots) > SNAPSHOTS_KEPT:
                removed = self._random.choice(self._snapshots[: SNAPSHOTS_KEPT // 2])
                await self._read_again(removed)
                self._snapshots.remove(removed)
                await self._insist("DELETE", f"{snapshots}/{removed.label}", again=404)

    async def _read_again(self, snapshot: _Snapshot) -> None:
        """List a snapshot once more, and read all its objects."""
        alias, limiter = snapshot.alias, trio.CapacityLimiter(_READS_MAX)
        if (values := await self._list_all(alias)) not in (None, snapshot.values):
            self._violations.append(f"{alias} has changed from {snapshot.values} to {values}")

        async def read(key: str, value: int) -> None:
            async with limiter:
                response = await self._insist("GET", _path(alias, key, value))
            content = self._known(f"GET {key} of {alias}", key, _etag(response.body))
            if content is not None and key != COIN and content.value != value:
                self._violations.append(f"{alias} lists the value {value} of {key}, and returns {content}")

        async with trio.open_nursery() as nursery:
            for key, value in (values or {}).items():
                nursery.start_soon(read, key, value)
        self.counts["snapshots read again"] += 1

    async def _list_all(self, bucket: str) -> dict[str, int] | None:
        return self._balanced(bucket, await self._insist("GET", f"{bucket_path(bucket)}/objects"))

    # ---- responses

    def _balanced(self, bucket: str, page: Response) -> dict[str, int] | None:
        """The values in a listing, if it has all accounts, their first sum and one coin."""
        etags: Mapping[str, str] = {one["key"]: one["etag"] for one in _json(page).get("objects", ())}
        coins = sorted(etags.keys() - ACCOUNTS)
        if len(coins) != 1 or len(etags) != len(ACCOUNTS) + 1:
            self._violations.append(f"{bucket} lists {len(etags)} objects, with the coins {coins}")
            return None
        contents = [one for key in ACCOUNTS if (one := self._known(f"LIST {bucket}", key, etags[key]))]
        if (total := sum(one.balance for one in contents)) != FIRST_BALANCE * len(ACCOUNTS):
            self._violations.append(f"{bucket} has the sum {total}: {contents}")
            return None
        return {one.key: one.value for one in contents} | {COIN: int(coins[0].removeprefix(f"{COIN}-"))}

    def _known(self, what: str, key: str, etag: str) -> _Content | None:
        content = self._contents.get(etag)
        if content is None or content.key != key:
            self._violations.append(f"{what}: no client has sent the content with the MD5 {etag} for {key}")
            return None
        return content

    async def _send(
        self, connection: Connection, method: str, target: str, body: bytes = b"", headers: str = ""
    ) -> Response:
        """The response. Every failure that a fault explains becomes a 503, which says if the outcome is unknown."""
        try:
            response = await connection.request(method, target, body=body, headers=headers)
        except ConnectionFailed as error:
            response = Response(503, body=b"" if isinstance(error, NotSent) else b"OutcomeUnknown")
        if response.status not in (503, 507):
            return response
        await trio.sleep(_PAUSE_S)
        return Response(503, body=response.body)

    async def _insist(self, method: str, target: str, body: bytes = b"", again: int = 0) -> Response:
        """Repeat a request until it gets a response. `again`: the status if an earlier attempt has succeeded."""
        deadline, is_repeated = trio.current_time() + PATIENCE_S, False
        while True:
            connection = Connection(self._random.choice(self._accesses))
            try:
                response = await self._send(connection, method, target, body)
            finally:
                connection.close_nowait()
            if response.status != 503 or trio.current_time() > deadline:
                break
            is_repeated = True
        if response.status >= 300 and not (is_repeated and response.status == again):
            self._violations.append(f"{method} {target}: {response.status} {response.body[:300]!r}")
        return response


def _key(key: str, value: int) -> str:
    return f"{key}-{value}" if key == COIN else key


def _path(bucket: str, key: str, value: int) -> str:
    return object_path(Name(bucket, _key(key, value)))


def _etag(body: bytes) -> str:
    return hashlib.md5(body, usedforsecurity=False).hexdigest()


def _json(response: Response) -> Any:
    return msgspec.json.decode(response.body) if response.status < 300 else {}
