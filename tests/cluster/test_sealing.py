"""Secrets at rest: only their own cluster key decrypts them, and only for their own access key."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.errors import Corrupt
from cluster.sealing import ClusterKeys, PreviousKey, Sealer
from tests.seeded import random_bytes

SEALER = Sealer(bytes(32))
ASCII = st.text(st.characters(min_codepoint=33, max_codepoint=126), min_size=1, max_size=128)


@given(ASCII, ASCII)
def test_an_encrypted_secret_is_decrypted(secret: str, access_key: str) -> None:
    sealed = SEALER.seal(secret, access_key)
    assert SEALER.unseal(sealed, access_key) == secret
    assert secret.encode() not in sealed or len(secret) < 4


def test_each_encryption_of_a_secret_differs() -> None:
    sealed = {SEALER.seal("the-same-secret", "AK") for _ in range(100)}
    assert len(sealed) == 100
    assert len({one[5:17] for one in sealed}) == 100  # a nonce is never used twice under a key
    assert len({one[:5] for one in sealed}) == 1


def test_any_changed_bit_is_detected() -> None:
    sealed = SEALER.seal("a-secret-key", "AK")
    for place in range(len(sealed) * 8):
        changed = bytearray(sealed)
        changed[place // 8] ^= 1 << place % 8
        with pytest.raises(Corrupt) as raised:
            SEALER.unseal(bytes(changed), "AK")
        assert raised.value.code in ("BadSeal", "WrongClusterKey")
        assert "a-secret" not in raised.value.message


@given(st.binary(max_size=200))
def test_random_bytes_are_not_decrypted(sealed: bytes) -> None:
    with pytest.raises(Corrupt):
        SEALER.unseal(sealed, "AK")


def test_a_truncated_secret_is_not_decrypted() -> None:
    sealed = SEALER.seal("a-secret-key", "AK")
    for size in range(len(sealed)):
        with pytest.raises(Corrupt):
            SEALER.unseal(sealed[:size], "AK")


def test_a_secret_is_not_decrypted_for_another_access_key() -> None:
    with pytest.raises(Corrupt, match="another access key"):
        SEALER.unseal(SEALER.seal("a-secret-key", "AK"), "AL")


def test_another_cluster_key_is_distinguished_from_corruption() -> None:
    other = Sealer(random_bytes(32))
    with pytest.raises(Corrupt, match="another cluster key"):
        other.unseal(SEALER.seal("a-secret-key", "AK"), "AK")


def test_a_mark_is_of_one_secret_and_one_cluster() -> None:
    other = Sealer(random_bytes(32))
    assert SEALER.keyed_hash("secret-1") == SEALER.keyed_hash("secret-1")
    assert len({SEALER.keyed_hash("secret-1"), SEALER.keyed_hash("secret-2"), other.keyed_hash("secret-1")}) == 3


def test_a_sealer_shows_no_cluster_key() -> None:
    key = b"a-key-that-can-be-seen-in-a-text"
    assert "can-be-seen" not in repr(Sealer(key)) + str(vars(Sealer(key)))


# ---- several keys

OLD, NEW, NEXT = b"o" * 32, b"n" * 32, b"x" * 32
SINCE = datetime(2026, 12, 20, 16, 40, tzinfo=UTC)


def test_the_first_key_encrypts_and_all_decrypt() -> None:
    old, both, new = Sealer(OLD), Sealer(NEW, OLD), Sealer(NEW)
    assert both.unseal(old.seal("secret", "AK"), "AK") == new.unseal(both.seal("secret", "AK"), "AK") == "secret"
    assert (
        both.is_encrypted_with_current_key(old.seal("s", "AK")),
        both.is_encrypted_with_current_key(new.seal("s", "AK")),
    ) == (False, True)
    assert both.matches_keyed_hash("secret", old.keyed_hash("secret"))
    assert both.matches_keyed_hash("secret", both.keyed_hash("secret"))
    assert not new.matches_keyed_hash("secret", old.keyed_hash("secret"))
    both.replace_cluster_keys(NEW)
    with pytest.raises(Corrupt, match="another cluster key"):
        both.unseal(old.seal("secret", "AK"), "AK")


def test_the_file_of_an_earlier_release_has_one_key() -> None:
    for text in (OLD.hex(), f"{OLD.hex()}\n", f"\n{OLD.hex().upper()}\r\n", f"{OLD.hex()[:32]}\n{OLD.hex()[32:]}\n"):
        assert ClusterKeys.decode(text) == ClusterKeys(OLD)
    assert ClusterKeys(OLD).encode() == OLD.hex().encode() + b"\n"


def test_the_file_keeps_all_keys_and_their_order() -> None:
    keys = ClusterKeys(OLD, NEW).with_next_key_activated(SINCE)
    assert keys == ClusterKeys(NEW, None, (PreviousKey(OLD, SINCE),))
    for one in (
        ClusterKeys(OLD, NEW),
        keys,
        replace(keys, next=NEXT),
        replace(keys, next=NEXT).with_next_key_activated(SINCE),
    ):
        assert ClusterKeys.decode(one.encode().decode()) == one
        assert one.all[0] == one.current
        assert "ooo" not in repr(one)
    assert replace(keys, next=NEXT).all == (NEW, NEXT, OLD)


@pytest.mark.parametrize(
    "line", ["next", f"{NEW.hex()}", f"{NEW.hex()} later", f"{NEW.hex()[2:]} next", f"{NEW.hex()} former yesterday"]
)
def test_a_line_that_is_no_key_is_refused_without_showing_it(line: str) -> None:
    with pytest.raises(ValueError, match=r".") as caught:
        ClusterKeys.decode(f"{OLD.hex()}\n{line}\n")
    assert NEW.hex()[2:] not in str(caught.value)
