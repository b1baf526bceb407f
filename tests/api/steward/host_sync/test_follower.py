"""Three hosts in one process, with real TLS. The first runs the member and the disk, and each has an API's keys."""

import msgspec
import pytest
import trio
from msgspec.structs import replace

from api.host import sharing
from api.host.joining.invitation import public_certificate_files
from api.steward.host_sync.follower import HostSync
from api.steward.host_sync.items import CERTIFICATE_USE, SETTING_PREFIX, read_shared_item
from api.steward.host_sync.registration import own_peer_check, read_sync_state, register_keys, revoke_host_keys
from api.steward.host_sync.sharing import APPLIED_FILE, own_decryption_key
from cluster.config import FILE_NAME, dump, load
from cluster.errors import Refused, Unavailable
from cluster.host_files import CERTIFICATE, CLUSTER_KEY, ROOT_KEY
from cluster.identity import Credentials, make_cluster_key, make_node_certificate, write_credentials
from cluster.local import public
from cluster.node_keys.registry import Registry
from metaraft.backup.restore import reset_rows_for_restore
from metaraft.protocol.commands.node_keys import SetRegistry, SetSharedFiles
from metaraft.rows.memory import MemoryRows
from metaraft.rows.node_keys import TRUST_PREFIX
from tests.api.steward.host_sync.hosts import NODES, SECRET, settle, three_hosts
from tests.polling import until


async def test_a_registry_that_begins_before_the_disks_are_in_the_log_has_their_keys(tmp_path):
    async with three_hosts(tmp_path, has_disk=False) as (_, second, third):
        await settle(second, third)
        registry = own_peer_check(third.config).current_registry()
        assert registry.enforced
        assert {entry.key.name for entry in registry.active} >= set(NODES)


@pytest.mark.exhaustive
async def test_the_registry_waits_for_a_host_that_is_down(tmp_path):
    async with three_hosts(tmp_path) as (first, second, third):
        await settle(first, second)
        [note] = await first.notes()
        assert "not locked out until the keys of api-3 are registered" in note
        await settle(third, first, second)
        assert await first.notes() == []
        assert own_peer_check(third.config).current_registry().enforced
        assert (third.folder / "tls/ca.key").read_bytes() == (first.folder / "tls/ca.key").read_bytes()

        make_node_certificate(third.folder / "tls", "n2", "chunkd")
        await register_keys(third.config, third.meta, "h4", [(third.folder / "tls/n2.pem").read_bytes()])
        assert "h4" in {entry.host for entry in (await read_sync_state(first.config, first.meta)).registry.active}
        await third.follow()
        assert (await first.notes())[0].startswith("api-3 has the private keys of n2")


@pytest.mark.exhaustive
async def test_s32_a_change_reaches_a_returning_host_but_no_revoked_one_and_no_file_in_clear(tmp_path):
    async with three_hosts(tmp_path) as (first, second, third):
        await settle(first, second, third)
        before = (await read_sync_state(first.config, first.meta)).files
        assert await revoke_host_keys(second.config, second.meta, ["api-3"], [])
        with pytest.raises(Refused, match="have just been changed"):  # still sealed for the third host
            await second.meta.commit(
                SetSharedFiles(replace(before, revision=before.revision + 1)),
                deadline=trio.current_time() + first.config.timings.metadata_deadline_s,
            )

        files = await second.replace_root_secret()
        await second.follow()
        assert await second.notes() == [
            "127.0.0.1 has not received the current root key; it will be updated when it is running"
        ]
        await first.follow()
        assert (first.secret, await second.notes()) == (SECRET, [])

        await until(lambda: "api-3 was revoked" in (third.meta.channel(1).failure or ""))
        assert own_decryption_key(third.config).open(files) is None
        ca_cert = (first.folder / "tls/ca.key").read_bytes().splitlines()[1]
        for file in filter(lambda file: file.is_file(), (first.folder / "m1").rglob("*")):
            with file.open("rb") as opened:
                content = opened.read(1 << 22)
            assert SECRET.encode() not in content
            assert ca_cert not in content

        registry = own_peer_check(second.config).current_registry()
        await own_peer_check(second.config).adopt_registry(replace(registry, revision=1000, signature=b"forged"))
        await second.follow()
        assert own_peer_check(second.config).current_registry() == registry
        revived = tuple(replace(entry, revoked=False) for entry in registry.entries)
        for change in ({"entries": revived}, {"enforced": False}):
            with pytest.raises(Refused) as refused:
                await second.meta.commit(
                    SetRegistry(replace(registry, revision=registry.revision + 1, **change)),
                    deadline=trio.current_time() + first.config.timings.metadata_deadline_s,
                )
            assert refused.value.code == "InvalidArgument"
        with pytest.raises(Refused, match="have just been changed"):
            await second.meta.commit(
                SetRegistry(Registry(revision=registry.revision)),
                deadline=trio.current_time() + first.config.timings.metadata_deadline_s,
            )

        restored = MemoryRows()
        with first.store.reader() as rows:
            for key, value in rows.scan(TRUST_PREFIX, b"\x61"):
                restored.put(key, bytes(value))
        assert list(restored.scan(TRUST_PREFIX, b"\x61"))
        reset_rows_for_restore(restored)
        assert list(restored.scan(TRUST_PREFIX, b"\x61")) == []


@pytest.mark.exhaustive
async def test_an_edit_on_one_host_stays_and_is_reported_and_concurrent_changes_are_refused(tmp_path):
    async with three_hosts(tmp_path) as (first, second, third):
        await settle(first, second, third)
        files = await first.share({SETTING_PREFIX + "s3.region": msgspec.json.encode("eu-1")})
        with pytest.raises(Unavailable, match=r"another host has just changed the setting s3\.region"):
            await second.share({SETTING_PREFIX + "s3.region": b'"eu-2"'}, {})
        await second.share({SETTING_PREFIX + "copies": b"2"}, files.versions)
        await settle(first, second, third)
        file = third.folder / FILE_NAME
        assert (load(file).s3.region, load(file).copies) == ("eu-1", 2)

        file.write_text(file.read_text().replace("eu-1", "us-1"))
        await third.follow()
        assert load(file).s3.region == "us-1"
        assert any(
            "api-3 differs from the other hosts in the setting s3.region" in note for note in await first.notes()
        )
        (third.folder / APPLIED_FILE).unlink()
        await third.follow()
        assert load(file).s3.region == "eu-1"

        await first.share({SETTING_PREFIX + "s3.of_a_later_release": b"1"})
        await third.follow()
        assert any(note.startswith("api-3 cannot apply the setting s3.of_a_later") for note in await first.notes())

        own = third.folder / "cluster.key"
        own.unlink()
        make_cluster_key(own)
        unknown = own.read_bytes()
        await first.share({CLUSTER_KEY: read_shared_item(first.config, CLUSTER_KEY)})
        await third.follow()
        assert own.read_bytes() == (first.folder / "cluster.key").read_bytes()
        assert [copy.read_bytes() for copy in third.folder.glob("cluster.key.*")] == [unknown]


@pytest.mark.sample(every=4)
@pytest.mark.parametrize(("was_shared", "ahead"), [(True, 0), (True, 5), (False, 1), (False, 9)])
async def test_a_host_from_a_fork_takes_the_keys_of_the_others_and_keeps_its_own(tmp_path, was_shared, ahead):
    async with three_hosts(tmp_path) as (first, second, third):
        await settle(first, second, third)
        await first.share({CLUSTER_KEY: read_shared_item(first.config, CLUSTER_KEY)} if was_shared else {})
        await third.follow()
        (own := third.folder / "cluster.key").unlink()
        make_cluster_key(own)
        of_fork, record = own.read_bytes(), msgspec.json.decode((third.folder / APPLIED_FILE).read_bytes())
        record["versions"][CLUSTER_KEY] = record["versions"].get(CLUSTER_KEY, 0) + ahead
        record["digests"][CLUSTER_KEY] = "of the fork's key"
        (third.folder / APPLIED_FILE).write_bytes(msgspec.json.encode(record))
        await settle(third, first)
        assert own.read_bytes() == (first.folder / "cluster.key").read_bytes()
        assert {copy.read_bytes() for copy in third.folder.glob("cluster.key.*")} == {of_fork}


@pytest.mark.exhaustive
async def test_a_joining_host_neither_brings_an_earlier_certificate_back_nor_replaces_that_of_an_operator(tmp_path):
    async with three_hosts(tmp_path) as (first, second, third):
        await settle(first, second, third)
        public.add_certificate_names(first.folder / "tls", ["s3.example"])
        await first.share({CERTIFICATE: read_shared_item(first.config, CERTIFICATE)})
        await second.follow()
        public.replace_ca_and_certificate(first.folder / "tls", ["s3.example"])
        await first.share({CERTIFICATE: read_shared_item(first.config, CERTIFICATE)})
        ca_cert, file = (first.folder / "tls/public-ca.pem").read_bytes(), third.folder / FILE_NAME
        own = [replace(api, tls_cert="/etc/own.pem", tls_key="/etc/own.key") for api in third.config.api]
        file.write_text(dump(replace(third.config, api=tuple(own))))

        assert (await public_certificate_files(second.config, second.meta, ["10.0.0.4"]))["public-ca.pem"] == ca_cert
        await third.follow()
        assert public.certificate_names(third.folder / "tls") == ["s3.example", "10.0.0.4"]
        assert load(file).api[2].tls_cert == "/etc/own.pem"
        await first.share({CERTIFICATE_USE: b""})
        await third.follow()
        assert load(file).api[2].tls_cert == "tls/public.pem"


@pytest.mark.exhaustive
async def test_a_host_that_is_up_to_date_reads_nothing_more_until_something_changes(tmp_path, monkeypatch):
    monkeypatch.setattr("api.steward.host_sync.follower.COMPARE_S", float("inf"))
    async with three_hosts(tmp_path) as (first, second, third):
        await settle(first, second, third)
        await settle(first, second, third)
        synced = await read_sync_state(second.config, second.meta)
        assert await read_sync_state(second.config, second.meta, synced) is synced
        follower = HostSync(second.config, second.meta, second.me)
        await follower.sync_once(skips_settled=True)
        with monkeypatch.context() as patched:
            patched.delattr("api.steward.host_sync.follower.apply_shared_items")
            await follower.sync_once(skips_settled=True)
        await first.replace_root_secret()
        await follower.sync_once(skips_settled=True)
        assert second.secret == SECRET


async def test_a_change_without_a_leader_reaches_all_hosts_later(tmp_path, monkeypatch):
    def no_leader(*_):
        raise Unavailable("NoLeader", "there is no leader")

    monkeypatch.setattr(sharing, "run_with_cluster", no_leader)
    async with three_hosts(tmp_path) as hosts:
        _, second, third = hosts
        await settle(*hosts)
        write_credentials(third.folder / "credentials.json", Credentials("ROOT", SECRET))
        sharing.ChangePublisher(third.config).publish_local_files(ROOT_KEY)
        for host, region in ((third, b'"late"'), (second, b'"early"')):
            sharing.ChangePublisher(host.config).publish({f"{SETTING_PREFIX}s3.region": region})
        assert load(third.folder / FILE_NAME).s3.region == "late"
        with pytest.raises(Unavailable):  # the steps of a new cluster key must keep their order on all hosts
            sharing.ChangePublisher(third.config, needs_all=True)
        await settle(*hosts)
        assert {(host.secret, load(host.folder / FILE_NAME).s3.region) for host in hosts} == {(SECRET, "early")}
        assert all("needs a restart" in note for note in await second.notes())
