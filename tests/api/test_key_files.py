"""The root key's secret and the cluster keys can be replaced while API processes run."""

import errno
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner
from structlog.testing import capture_logs

from api.cli.main import main
from api.cli.users import cluster_key
from api.cli.users.cluster_key import reencrypt_secrets
from api.core.access.keyring import Keyring
from api.core.access.sessions import Session, new_temporary_credentials, seal_session
from api.key_files import KeyReloader
from api.protocols.rest.cursors import Cursors
from api.runtime.workers.states import WorkerStates
from cluster.config import FILE_NAME, ApiConfig, ChunkdConfig, Config, MemberConfig, dump
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.identity import (
    Credentials,
    make_cluster_key,
    make_root_key_file,
    read_cluster_keys,
    read_credentials,
    write_cluster_keys,
    write_credentials,
)
from cluster.local import key_files
from cluster.sealing import ClusterKeys, PreviousKey, Sealer
from metaraft.protocol.iam.commands import AddUser
from metaraft.protocol.iam.model import AccessKey, User
from tests.api.local_metadata import FakeMetadata
from tests.load import load_in_tasks
from tests.polling import until

OLD, NEW = b"o" * 32, b"n" * 32


@pytest.fixture(autouse=True)
def _frequent_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("api.key_files.CHECK_S", 0.05)


def configuration(folder: Path) -> Config:
    """That of a host with key files."""
    folder.mkdir(exist_ok=True)
    make_root_key_file(folder / "credentials.json")
    make_cluster_key(folder / "cluster.key")
    return Config(
        format=1,
        cluster_id="test-cluster",
        member=(MemberConfig(name="meta-1", slot=1, incarnation="0" * 32, listen="unix:run/m", directory="m"),),
        chunkd=(ChunkdConfig(name="chunk-1", disk_id="1" * 32, listen="unix:run/c", directory="c"),),
        api=(ApiConfig(name="api-1"),),
        base=str(folder),
    )


class Node:
    """The keys of an API process on a host of its own."""

    def __init__(self, folder: Path, meta: FakeMetadata) -> None:
        self.config = configuration(folder)
        self.root = read_credentials(self.config.path("credentials.json"))
        write_cluster_keys(self.config.path("cluster.key"), ClusterKeys(OLD))
        self.sealer, self.cursors = Sealer(OLD), Cursors(OLD)
        self.keyring = Keyring(meta, self.sealer, self.root, trio.current_time)
        self.updates = KeyReloader(self.config, "api-1", self.keyring, self.sealer, self.cursors)

    async def accepts(self, access_key: str, secret: str) -> bool:
        """Whether a request with this key passes."""
        found = await self.keyring.verify_secret(access_key, secret.__eq__, deadline=trio.current_time() + 5)
        return found is not None

    async def opens(self, access_key: str, token: str) -> bool:
        """Whether temporary credentials are accepted."""
        try:
            await self.keyring.decrypt_session_token(access_key, token, deadline=trio.current_time() + 5)
        except Refused:
            return False
        return True

    def session(self, parent: str, secret: str) -> tuple[str, str]:
        """Temporary credentials: the access key, and the token."""
        made, now = new_temporary_credentials(), int(time.time())
        session = Session(made.secret_key, now, now + 3600, parent, self.sealer.keyed_hash(secret))
        return made.access_key, seal_session(self.sealer, made.access_key, session)


@asynccontextmanager
async def following(node: Node) -> AsyncIterator[None]:
    async with trio.open_nursery() as nursery:
        await nursery.start(node.updates.run, WorkerStates())
        yield
        nursery.cancel_scope.cancel()


async def test_loaded_keys_are_recorded_once_a_full_drive_has_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_args: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    node = Node(tmp_path, FakeMetadata())
    async with following(node):
        with monkeypatch.context() as patch, capture_logs() as logs:
            patch.setattr("api.key_files.record_loaded_keys", full)
            write_cluster_keys(node.config.path("cluster.key"), ClusterKeys(NEW))
            await until(lambda: any(one["event"] == "key_versions_not_noted" for one in logs))
            assert key_files.apis_with_outdated_keys(node.config) == ["api-1"]
        await until(lambda: not key_files.apis_with_outdated_keys(node.config))


async def test_the_root_secret_is_replaced_without_refusing_either(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    node = Node(tmp_path, FakeMetadata())
    name, old = node.root.access_key, node.root.secret_key
    token = node.session(name, old)
    async with following(node):

        async def watch(_number: int) -> None:
            assert await node.accepts(name, read_credentials(node.config.path("credentials.json")).secret_key)
            assert await node.accepts(name, old)

        async with load_in_tasks(watch, pause_s=0.02):
            valid_until = await trio.to_thread.run_sync(lambda: change_root(node.config, "a-new-secret"))
        assert valid_until >= time.time() + key_files.OVERLAP_S - 600
        assert await node.opens(*token)
        await trio.to_thread.run_sync(lambda: change_root(node.config, "another-secret", revoke=True))
        assert [await node.accepts(name, one) for one in (old, "a-new-secret", "another-secret")] == [
            False,
            False,
            True,
        ]
        assert not await node.opens(*token)
        write_credentials(node.config.path("credentials.json"), Credentials("OTHER", "third-secret"))
        pieces = []

        def logged() -> str:
            pieces.append(capsys.readouterr().err)
            return "".join(pieces)

        said = await until(logged, lambda said: "only its secret can change" in said)
    assert "secret" not in said.replace("only its secret", "")


def change_root(config: Config, secret: str, *, revoke: bool = False) -> int:
    return key_files.replace_root_secret(
        config, secret, lambda: key_files.wait_until_keys_loaded(config), revoke=revoke
    )


def test_a_process_that_does_not_read_the_keys_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = configuration(tmp_path)
    key_files.wait_until_keys_loaded(config)  # no process runs
    key_files.record_loaded_keys(config, "api-1", ())
    monkeypatch.setattr(key_files, "LOAD_S", 0.1)
    before = read_credentials(config.path("credentials.json"))
    with pytest.raises(Unavailable, match="api-1 did not read"):
        change_root(config, "a-new-secret")
    assert read_credentials(config.path("credentials.json")) == before


async def test_hosts_change_the_cluster_key_one_after_the_other(tmp_path: Path) -> None:
    meta = FakeMetadata()
    first, second = Node(tmp_path / "1", meta), Node(tmp_path / "2", meta)
    nodes, steps = (first, second), ClusterKeys(OLD, NEW)
    tokens: list[tuple[str, str]] = []
    sealed = {}

    async def check(name: str) -> None:
        """What any node makes, all accept."""
        for number, node in enumerate(nodes):
            user = f"{name}{number}"
            key = AccessKey(user, user, node.sealer.seal("its-secret", user))
            meta.state.do(AddUser(User(user, user, "", ""), key))
            sealed[user] = key.sealed_secret
            tokens.append(node.session(user, "its-secret"))
            cursor = node.cursors.seal(("list",), "marker")
            for other in nodes:
                assert all([await other.accepts(one, "its-secret") for one in sealed])
                assert all([await other.opens(*token) for token in tokens])
                assert other.cursors.open(("list",), cursor) == "marker"

    def load_keys(node: Node, keys: ClusterKeys) -> None:
        node.sealer.replace_cluster_keys(*keys.all)
        node.cursors.replace(*keys.all)
        node.keyring.clear_cache()

    await check("old")
    load_keys(first, steps)
    await check("added")
    load_keys(second, steps)
    steps = steps.with_next_key_activated(datetime.now(UTC))
    load_keys(first, steps)
    await check("first")
    assert await reencrypt_secrets(meta, steps, first.config) == 5
    await check("between")
    load_keys(second, steps)
    await check("second")
    assert await reencrypt_secrets(meta, steps, first.config) == 1
    assert await reencrypt_secrets(meta, steps, first.config) == 0
    await check("all")
    for node in nodes:
        load_keys(node, replace(steps, previous=()))
        assert all([await node.accepts(one, "its-secret") for one in sealed])
        assert not await node.opens(*tokens[0])
        assert await node.opens(*tokens[-1])


async def test_replaced_cluster_keys_are_read(tmp_path: Path) -> None:
    node = Node(tmp_path, FakeMetadata())
    file = node.config.path("cluster.key")
    async with following(node):
        write_cluster_keys(file, ClusterKeys(OLD, NEW).with_next_key_activated(datetime.now(UTC)))
        await trio.to_thread.run_sync(key_files.wait_until_keys_loaded, node.config)
        assert node.sealer.unseal(Sealer(OLD).seal("s", "AK"), "AK") == "s"
        assert Sealer(NEW).unseal(node.sealer.seal("s", "AK"), "AK") == "s"
        write_cluster_keys(file, replace(read_cluster_keys(file), previous=()))
        await trio.to_thread.run_sync(key_files.wait_until_keys_loaded, node.config)
        with pytest.raises(Corrupt, match="another cluster key"):
            node.sealer.unseal(Sealer(OLD).seal("s", "AK"), "AK")


def test_an_interrupted_rotation_is_completed_instead_of_another_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first attempt ended after the switch, when three secrets were still encrypted with the previous key."""
    (tmp_path / FILE_NAME).write_text(dump(configuration(tmp_path)))
    file = tmp_path / "cluster.key"
    switched = ClusterKeys(bytes(32), None, (PreviousKey(bytes([1] * 32), datetime.now(UTC)),)).encode()
    file.write_bytes(switched)
    answers = iter([None, 3])  # the cluster runs; secrets that were encrypted again
    monkeypatch.setattr(cluster_key, "_run_with_metadata_client", lambda *_: next(answers))
    monkeypatch.setattr(cluster_key, "wait_until_keys_loaded", lambda _config: None)
    done = CliRunner().invoke(main, ["cluster-key", "rotate", "--dir", str(tmp_path)])
    assert (done.exit_code, "3 more secret keys" in done.output) == (0, True), done.output
    assert file.read_bytes() == switched
