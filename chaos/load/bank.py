"""A bank workload: clients move money between objects with transactions, while an auditor takes bucket snapshots.

Each account is an object whose body contains its balance and the number of the transfer that wrote it. One additional
object, the coin, is only ever renamed, and its key contains the number of the transfer that renamed it. Every listing
and every snapshot must show the same total balance and exactly one coin. All requests are recorded as a history for
`chaos.load.serializability`.
"""

import hashlib
import itertools
from collections import Counter
from collections.abc import Mapping, Sequence
from random import Random
from typing import Any, NamedTuple

import msgspec
import trio

from chaos.harness.http_client import Connection, ConnectionFailed, RequestNotSent, Response
from chaos.load.load import sleep_until_next_tick
from chaos.load.recovery_time import WriteTimeline
from chaos.load.serializability import (
    INITIAL_VALUE,
    Transaction,
    find_serializability_violation,
    transactions_that_took_effect,
)
from trilith._client.names import Name
from trilith._client.paths import bucket_path, object_path
from trilith._client.settings import ConnectionSettings

BUCKET = "bank"
ACCOUNTS = tuple(f"account-{number:02d}" for number in range(48))
COIN = "coin"
INITIAL_BALANCE = 1000

CHUNKED_KEYS = (*ACCOUNTS[::4], COIN)
CHUNK_BYTES = 5000
"""The size of the objects in `CHUNKED_KEYS`. They are too large to be stored inline (`limits.inline_bytes`), so their
snapshots also test garbage collection."""

SNAPSHOT_S = 1.0
"""The pause between two bucket snapshots of the auditor."""

SNAPSHOTS_KEPT = 12
"""The number of bucket snapshots that the auditor keeps. With this many, most snapshots exist for longer than the
cluster's garbage collection delay."""

REQUEST_TIMEOUT_S = 300.0
"""How long to retry a request that must eventually succeed."""

RETRY_S = 30.0
"""How long to retry a transaction with the same idempotency key. The cluster keeps the result for that key for a
minute."""

_PAUSE_S = 0.05
_READS_MAX = 12  # maximum number of concurrent reads from a snapshot
_MIX = {"transfer": 0.8, "list": 0.1, "rename": 0.1}


class _AccountContent(NamedTuple):
    key: str
    value: int
    balance: int

    @property
    def body(self) -> bytes:
        return f"{self.key} {self.value} {self.balance}".ljust(CHUNK_BYTES * (self.key in CHUNKED_KEYS)).encode()

    @property
    def etag(self) -> str:
        return _etag(self.body)


class _Snapshot(NamedTuple):
    label: str
    alias: str
    values: dict[str, int]


class BankWorkload:
    """Runs the bank's clients and auditor, and records what they observe.

    `counts` has the number of events of each kind. Each acknowledged write is reported to `progress`.
    """

    def __init__(self, accesses: Sequence[ConnectionSettings], seed: int, progress: WriteTimeline) -> None:
        self.history: list[Transaction] = []
        self.counts = Counter[str]()
        self._violations: list[str] = []
        self._accesses = accesses
        self._progress = progress
        self._random = Random(f"{seed} bank")
        self._numbers = itertools.count(INITIAL_VALUE + 1)
        self._contents: dict[str, _AccountContent] = {}  # every account content that a client has sent, keyed by ETag
        self._snapshots: list[_Snapshot] = []
        self._coin = INITIAL_VALUE  # the number in the key of the coin (the renamed object), as last seen

    async def create_accounts(self) -> None:
        """Create the bucket, the account objects, and the coin (the object that is only ever renamed)."""
        await self._send_with_retries("PUT", bucket_path(BUCKET))
        for key in (*ACCOUNTS, COIN):
            content = self._register_content(key, INITIAL_VALUE, INITIAL_BALANCE * (key != COIN))
            await self._send_with_retries("PUT", _object_path(BUCKET, key, INITIAL_VALUE), content.body)

    async def run(self, clients: int, interval_s: float = 0.0) -> None:
        """Run the clients and the auditor until cancelled. Each client starts at most one operation per
        `interval_s`."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._run_auditor)
            for _ in range(clients):
                nursery.start_soon(self._run_client, interval_s)

    async def check(self) -> list[str]:
        """After the faults, read the bucket and all its snapshots once more, check the history, and return all
        violations."""
        began = trio.current_time()
        if (values := await self._list_and_verify_accounts(BUCKET)) is not None:
            self.history.append(Transaction("last listing", began, trio.current_time(), values))
            if found := find_serializability_violation(self.history):
                self._violations.append(f"the history of transactions is not strictly serializable: {found}")
        for snapshot in self._snapshots:
            await self._verify_snapshot(snapshot)
        self.counts["unknown outcomes"] = sum(one.end is None for one in self.history)
        self.counts["unknown outcomes that took effect"] = sum(
            one.end is None for one in transactions_that_took_effect(self.history)
        )
        return self._violations

    def _register_content(self, key: str, value: int, balance: int) -> _AccountContent:
        content = _AccountContent(key, value, balance)
        self._contents[content.etag] = content
        return content

    # ---- clients

    async def _run_client(self, interval_s: float) -> None:
        rest = [Connection(access) for access in self._accesses]
        s3 = [Connection(access, s3=True) for access in self._accesses]
        try:
            while True:
                await sleep_until_next_tick(interval_s)
                match self._random.choices(list(_MIX), list(_MIX.values()))[0]:
                    case "transfer":
                        await self._transfer_money(rest)
                    case "list":
                        await self._list_accounts(self._random.choice(rest))
                    case _:
                        await self._rename_coin_object(self._random.choice(s3))
        finally:
            for connection in rest + s3:
                connection.close_nowait()

    async def _transfer_money(self, connections: Sequence[Connection]) -> None:
        """Move money between two random accounts in a transaction.

        Some transfers also require a third account to be unchanged, or rename the coin (the object that tests renames).
        """
        random, number = self._random, next(self._numbers)
        keys = random.sample(ACCOUNTS, random.randint(2, 3))
        read = [await self._read_account(random.choice(connections), key) for key in keys]
        if len(found := [one for one in read if one is not None]) < len(read):
            return
        transfer, amount = Transaction("transfer", trio.current_time()), random.randint(1, 100)
        operations: list[dict[str, object]] = []
        for old, change in zip(found, (-amount, amount, 0), strict=False):
            transfer.reads[old.key] = old.value
            operations.append({"op": "check", "bucket": BUCKET, "key": old.key, "if_match": old.etag})
            if change:
                transfer.writes[old.key] = number
                text = self._register_content(old.key, number, old.balance + change).body.decode()
                operations[-1] |= {"op": "put", "text": text}
        if random.random() < 0.1:
            transfer.reads[COIN], transfer.writes[COIN] = self._coin, number
            source = {"key": _object_key(COIN, self._coin)}
            operations.append({"op": "rename", "bucket": BUCKET, "key": _object_key(COIN, number), "source": source})
        body = msgspec.json.encode({"operations": operations})
        request = "POST", "/_trilith/transactions", body, f"Idempotency-Key: transfer-{number}\r\n"
        await self._send_and_record_write(transfer, random.choice(connections), *request)
        if transfer.end is None and random.random() < 0.5:
            self.counts["transfers repeated under their idempotency key"] += 1
            with trio.move_on_at(transfer.begin + RETRY_S):
                while transfer.end is None:
                    self._record_write_outcome(transfer, await self._send(random.choice(connections), *request))

    async def _rename_coin_object(self, connection: Connection) -> None:
        """Rename the coin (the object that is only ever renamed) with S3's RenameObject."""
        old, new = self._coin, next(self._numbers)
        rename = Transaction("rename", trio.current_time(), None, {COIN: old}, {COIN: new})
        target, headers = (
            f"/{BUCKET}/{_object_key(COIN, new)}?renameObject=",
            f"x-amz-rename-source: {_object_key(COIN, old)}\r\n",
        )
        await self._send_and_record_write(rename, connection, "PUT", target, b"", headers)

    async def _send_and_record_write(
        self, write: Transaction, connection: Connection, method: str, target: str, body: bytes, headers: str
    ) -> None:
        """Send the first attempt of a write transaction, and record its outcome in the history."""
        self.history.append(write)
        response = await self._send(connection, method, target, body, headers)
        if response.status == 503 and b"OutcomeUnknown" not in response.body:
            # The write certainly failed, so no read may ever return its values.
            write.end, write.reads, write.writes = write.begin, {}, {}
        else:
            self._record_write_outcome(write, response)

    def _record_write_outcome(self, write: Transaction, response: Response) -> None:
        """Record the outcome of a write from its response. Does nothing for a 503, which leaves the outcome unknown."""
        if response.status == 503:
            return
        write.end = trio.current_time()
        if response.status == 200:
            self.counts[f"{write.name}s"] += 1
            self._progress.record_write(write.begin, write.end)
            self._coin = write.writes.get(COIN, self._coin)
            return
        if response.status in (404, 412):
            self.counts[f"refused {write.name}s"] += 1
            number = msgspec.json.decode(response.body)["operation"] if write.name == "transfer" else 0
            write.outdated = list(write.reads.items())[number]
        else:
            self._violations.append(f"{write}: {response.status} {response.body[:300]!r}")
        write.reads, write.writes = {}, {}

    async def _read_account(self, connection: Connection, key: str) -> _AccountContent | None:
        began = trio.current_time()
        response = await self._send(connection, "GET", _object_path(BUCKET, key, INITIAL_VALUE))
        content = None if response.status == 503 else self._find_sent_content(f"GET {key}", key, _etag(response.body))
        if content is not None:
            self.history.append(Transaction("get", began, trio.current_time(), {key: content.value}))
        return content

    async def _list_accounts(self, connection: Connection) -> None:
        began = trio.current_time()
        response = await self._send(connection, "GET", f"{bucket_path(BUCKET)}/objects")
        if response.status != 503 and (values := self._verify_listing(BUCKET, response)) is not None:
            self.history.append(Transaction("listing", began, trio.current_time(), values))
            self.counts["listings"] += 1
            self._coin = values[COIN]

    # ---- the auditor

    async def _run_auditor(self) -> None:
        """Repeatedly take a snapshot and check its listing. Before deleting an old snapshot, read all its objects."""
        snapshots = f"{bucket_path(BUCKET)}/snapshots"
        for label in map(str, itertools.count()):
            await trio.sleep(SNAPSHOT_S)
            began = trio.current_time()
            response = await self._send_with_retries(
                "POST", snapshots, msgspec.json.encode({"label": label}), already_done_status=409
            )
            ended = trio.current_time()
            if not (taken := _decode_json_body(response)):
                listed = _decode_json_body(await self._send_with_retries("GET", snapshots)).get("snapshots", ())
                taken = next((one for one in listed if one["label"] == label), {})
            if (values := await self._list_and_verify_accounts(taken.get("alias", label))) is None:
                return
            self.history.append(Transaction("snapshot", began, ended, values))
            self.counts["snapshots"] += 1
            self._snapshots.append(_Snapshot(label, taken["alias"], values))
            if len(self._snapshots) > SNAPSHOTS_KEPT:
                removed = self._random.choice(self._snapshots[: SNAPSHOTS_KEPT // 2])
                await self._verify_snapshot(removed)
                self._snapshots.remove(removed)
                await self._send_with_retries("DELETE", f"{snapshots}/{removed.label}", already_done_status=404)

    async def _verify_snapshot(self, snapshot: _Snapshot) -> None:
        """Check that a snapshot's listing is unchanged, and that its objects match the listing."""
        alias, limiter = snapshot.alias, trio.CapacityLimiter(_READS_MAX)
        if (values := await self._list_and_verify_accounts(alias)) not in (None, snapshot.values):
            self._violations.append(
                f"the content of the snapshot {alias} has changed from {snapshot.values} to {values}"
            )

        async def read(key: str, value: int) -> None:
            async with limiter:
                response = await self._send_with_retries("GET", _object_path(alias, key, value))
            content = self._find_sent_content(f"GET {key} of {alias}", key, _etag(response.body))
            if content is not None and key != COIN and content.value != value:
                self._violations.append(
                    f"the snapshot {alias} lists the value {value} for {key}, but a GET returns {content}"
                )

        async with trio.open_nursery() as nursery:
            for key, value in (values or {}).items():
                nursery.start_soon(read, key, value)
        self.counts["snapshots read again"] += 1

    async def _list_and_verify_accounts(self, bucket: str) -> dict[str, int] | None:
        return self._verify_listing(bucket, await self._send_with_retries("GET", f"{bucket_path(bucket)}/objects"))

    # ---- checking responses and sending requests

    def _verify_listing(self, bucket: str, page: Response) -> dict[str, int] | None:
        """Check that a listing has all accounts, the initial total balance and exactly one coin (the object that tests
        renames), and return the number of the transfer that wrote each key.

        Otherwise records a violation and returns None.
        """
        etags: Mapping[str, str] = {one["key"]: one["etag"] for one in _decode_json_body(page).get("objects", ())}
        coins = sorted(etags.keys() - ACCOUNTS)
        if len(coins) != 1 or len(etags) != len(ACCOUNTS) + 1:
            self._violations.append(
                f"the listing of {bucket} should have all accounts and one coin, but has {len(etags)} objects, "
                f"with the coins {coins}"
            )
            return None
        contents = [one for key in ACCOUNTS if (one := self._find_sent_content(f"LIST {bucket}", key, etags[key]))]
        if (total := sum(one.balance for one in contents)) != INITIAL_BALANCE * len(ACCOUNTS):
            self._violations.append(f"the accounts in {bucket} have the wrong total balance {total}: {contents}")
            return None
        return {one.key: one.value for one in contents} | {COIN: int(coins[0].removeprefix(f"{COIN}-"))}

    def _find_sent_content(self, what: str, key: str, etag: str) -> _AccountContent | None:
        content = self._contents.get(etag)
        if content is None or content.key != key:
            self._violations.append(f"{what}: no client has sent the content with the MD5 {etag} for {key}")
            return None
        return content

    async def _send(
        self, connection: Connection, method: str, target: str, body: bytes = b"", headers: str = ""
    ) -> Response:
        """Send a request and return the response.

        Every failure that an injected fault can explain is converted to a 503. Its body contains `OutcomeUnknown` if
        the request may have taken effect.
        """
        try:
            response = await connection.request(method, target, body=body, headers=headers)
        except ConnectionFailed as error:
            response = Response(503, body=b"" if isinstance(error, RequestNotSent) else b"OutcomeUnknown")
        if response.status not in (503, 507):
            return response
        await trio.sleep(_PAUSE_S)
        return Response(503, body=response.body)

    async def _send_with_retries(
        self, method: str, target: str, body: bytes = b"", already_done_status: int = 0
    ) -> Response:
        """Retry a request until its response is not a 503 or the timeout expires, and record a violation if it fails.

        `already_done_status` is the status that counts as success on a retry, because it shows that an earlier attempt
        succeeded.
        """
        deadline, is_repeated = trio.current_time() + REQUEST_TIMEOUT_S, False
        while True:
            connection = Connection(self._random.choice(self._accesses))
            try:
                response = await self._send(connection, method, target, body)
            finally:
                connection.close_nowait()
            if response.status != 503 or trio.current_time() > deadline:
                break
            is_repeated = True
        if response.status >= 300 and not (is_repeated and response.status == already_done_status):
            self._violations.append(f"{method} {target}: {response.status} {response.body[:300]!r}")
        return response


def _object_key(key: str, value: int) -> str:
    return f"{key}-{value}" if key == COIN else key


def _object_path(bucket: str, key: str, value: int) -> str:
    return object_path(Name(bucket, _object_key(key, value)))


def _etag(body: bytes) -> str:
    return hashlib.md5(body, usedforsecurity=False).hexdigest()


def _decode_json_body(response: Response) -> Any:
    return msgspec.json.decode(response.body) if response.status < 300 else {}
