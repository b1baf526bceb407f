"""What `trilith up --address` refuses, and what it changes in the files of the hosts."""

import msgspec
import pytest

from api.host.new_address import record_address_change
from api.steward.host_sync.items import ADDRESS_PREFIX, write_shared_items
from cluster.config import FILE_NAME, ApiConfig, ChunkdConfig, Config, MemberConfig, S3Config, dump, load
from cluster.errors import Refused
from cluster.local.address import apply_address_change, missing_configured_address, url_with_new_address
from cluster.local.hosts import AddressChange, local_nodes_only, moved_member_address, pending_address_change

OLD, OTHER, NEW, NEWER = (f"192.0.2.{number}" for number in (1, 2, 11, 21))


@pytest.fixture(autouse=True)
def addresses(monkeypatch):
    """The addresses of this machine. Nothing responds at others."""

    async def responds(*_):
        return False

    own = {NEW, NEWER}
    monkeypatch.setattr("cluster.local.hosts._is_own_address", own.__contains__)
    monkeypatch.setattr("api.host.new_address._node_responds", responds)
    monkeypatch.setattr("api.host.new_address.guess_new_address", lambda _: NEW)
    return own


def host(folder, number=1):
    """One of three hosts that have the same file, and all keys and folders."""
    config = Config(
        format=1,
        cluster_id="c",
        member=tuple(
            MemberConfig(name=f"meta-{n}", slot=n, incarnation="", listen=f"tcp:192.0.2.{n}:1", directory=f"meta-{n}")
            for n in (1, 2, 3)
        ),
        chunkd=tuple(
            ChunkdConfig(
                name=f"chunk-{n}",
                disk_id=f"0{n}",
                listen="tcp:0.0.0.0:2",
                dial=f"tcp:192.0.2.{n}:2",
                directory=f"chunk-{n}",
            )
            for n in (1, 2, 3)
        ),
        api=(ApiConfig(name="api-1", host=OLD, object_listen=f"{OLD}:9000"),),
        s3=S3Config(public_url=f"https://{OLD}:9000"),
    )
    for name in ("tls", "run", *(node.name for node in config.nodes)):
        (folder / name).mkdir(parents=True)
    for name in (f"run/chunk-{number}.log", *(f"tls/{node.name}.key" for node in config.nodes)):
        (folder / name).touch()
    (folder / FILE_NAME).write_text(dump(config))
    return load(folder / FILE_NAME)


@pytest.mark.parametrize(("new", "code"), [("192.0.2.99", "BadAddress"), (OTHER, "HostKnown")])
def test_a_refusal_changes_nothing(tmp_path, addresses, new, code):
    config = host(tmp_path)
    addresses.add(OTHER)
    with pytest.raises(Refused) as refused:
        record_address_change(config, new, ())
    assert (refused.value.code, pending_address_change(config), load(tmp_path / FILE_NAME)) == (code, None, config)


def test_an_interrupted_change_can_be_repeated_or_followed_by_another(tmp_path):
    config = host(tmp_path)
    (tmp_path / "meta-1/listen").write_text(f"tcp:{OLD}:7")
    assert missing_configured_address(config) == OLD
    assert [record_address_change(load(tmp_path / FILE_NAME), new, ()) for new in (NEW, NEW, NEWER)] == [
        True,
        False,
        True,
    ]
    after = apply_address_change(config, change := pending_address_change(config))
    assert (change.leaving, missing_configured_address(after), moved_member_address(after, after.member[0])) == (
        (OLD, NEW),
        "",
        f"tcp:{NEWER}:7",
    )
    assert dump(after) == dump(config).replace(OLD, NEWER)
    assert [node.name for node in local_nodes_only(after).nodes] == ["meta-1", "chunk-1", "api-1"]


def test_other_hosts_follow_in_their_files(tmp_path):
    change = AddressChange("c", NEW, ("meta-1", "chunk-1"), (OLD,))
    write_shared_items(host(tmp_path, 2), {ADDRESS_PREFIX + "chunk-1": msgspec.json.encode(change)})
    assert [node.dial for node in load(tmp_path / FILE_NAME).chunkd[:2]] == [f"tcp:{NEW}:2", f"tcp:{OTHER}:2"]


@pytest.mark.parametrize(
    ("url", "changed"),
    [(f"https://{OLD}/", "https://[2001:db8::1]/"), (f"https://{OLD}0:1", f"https://{OLD}0:1"), ("", "")],
)
def test_only_a_url_with_the_old_address_changes(url, changed):
    assert url_with_new_address(url, AddressChange("c", "2001:db8::1", leaving=(OLD,))) == changed
