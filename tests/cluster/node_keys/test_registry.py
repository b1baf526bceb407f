"""Changes of the registry."""

import pytest
from msgspec.structs import replace

from cluster.errors import Refused
from cluster.identity import make_key_pair
from cluster.node_keys import registry as module
from cluster.node_keys.registry import (
    RECIPIENT,
    NodeKey,
    Registry,
    RegistrySigner,
    registry_with_host_keys_replaced,
    registry_with_hosts_revoked,
    registry_with_keys_added,
)

SPONSOR = RegistrySigner(make_key_pair()[0])
DISK, API, OWN = NodeKey("chunk-1", "chunkd", b"d"), NodeKey("api-1", "api", b"a"), NodeKey("api-1", RECIPIENT, b"r")
RENEWED = NodeKey("chunk-1", "chunkd", b"e")


def committed(registry):
    return replace(registry, revision=registry.revision + 1)


def hosts(registry):
    return {entry.key: entry.host for entry in registry.active}


FIRST = committed(registry_with_keys_added(Registry("c", enforced=True), "h1", [DISK, API, OWN], SPONSOR))


@pytest.mark.parametrize("host", ["h1", ""])
def test_a_previous_key_counts_until_its_host_uses_the_renewed_one(host):
    both = committed(registry_with_keys_added(FIRST, host, [RENEWED], SPONSOR))
    assert registry_with_host_keys_replaced(both, "h1", [DISK, API, OWN], SPONSOR) == both
    after = registry_with_host_keys_replaced(both, "h1", [RENEWED, API, OWN], SPONSOR)
    assert hosts(after) == {RENEWED: "h1", API: "h1", OWN: "h1"}
    assert registry_with_host_keys_replaced(after, "h1", [DISK, API, OWN], SPONSOR) == after


def test_a_host_does_not_revoke_the_key_that_another_host_has_for_the_same_name():
    assert hosts(registry_with_host_keys_replaced(FIRST, "h2", [RENEWED], SPONSOR)) == hosts(FIRST) | {RENEWED: "h2"}


def test_all_keys_of_a_host_follow_its_new_address():
    assert {*hosts(registry_with_host_keys_replaced(FIRST, "h9", [API, OWN], SPONSOR)).values()} == {"h9"}


@pytest.mark.parametrize(("addresses", "disks"), [(["h1"], []), ([], ["chunk-1"])])
def test_a_host_is_revoked_by_its_address_or_by_a_disk(addresses, disks):
    after = registry_with_hosts_revoked(FIRST, addresses, disks)
    assert after.active == []
    assert not after.trusts_key(replace(API, name="api-2"))
    assert registry_with_keys_added(after, "h1", [API, replace(API, name="api-2")], SPONSOR) == after


def test_a_repeated_revocation_spares_a_successor_with_the_same_address():
    successor = NodeKey("chunk-4", "chunkd", b"s")
    after = registry_with_keys_added(
        registry_with_hosts_revoked(FIRST, ["h1"], ["chunk-1"]), "h1", [successor], SPONSOR
    )
    assert hosts(registry_with_hosts_revoked(after, ["h1"], ["chunk-1"])) == {successor: "h1"}


def test_a_full_register_drops_revoked_keys_before_it_refuses(monkeypatch):
    monkeypatch.setattr(module, "NODE_KEYS_MAX", 3)
    with pytest.raises(Refused, match="at most 3 keys"):
        registry_with_keys_added(FIRST, "h2", [RENEWED], SPONSOR)
    after = registry_with_keys_added(registry_with_hosts_revoked(FIRST, ["h1"], []), "h2", [RENEWED], SPONSOR)
    assert [entry.key for entry in after.entries] == [API, OWN, RENEWED]
    assert not after.trusts_key(DISK)


def test_a_member_that_has_moved_with_a_new_key_is_not_revoked_with_its_previous_host():
    old, new = NodeKey("meta-1", "metaraft", b"m"), NodeKey("meta-1", "metaraft", b"n")
    api = NodeKey("api-2", "api", SPONSOR.sign_entry(FIRST, old, "").sponsor)
    before = committed(
        registry_with_keys_added(
            registry_with_keys_added(FIRST, "h1", [old], RegistrySigner(make_key_pair()[0])), "h2", [api], SPONSOR
        )
    )
    # On h2, while the member still runs on h1.
    certified = committed(registry_with_keys_added(before, "h1", [new], SPONSOR))
    moved = registry_with_host_keys_replaced(certified, "h2", [new, api], SPONSOR)
    assert hosts(registry_with_hosts_revoked(moved, ["h1"], [])) == {api: "h2", new: "h2"}
    # A copied key stays that of both.
    assert registry_with_host_keys_replaced(before, "h2", [old, api], SPONSOR) == before
