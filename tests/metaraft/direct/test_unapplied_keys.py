"""Which keys a leader leaves out of direct reads, and for how long."""

from metaraft.direct.notices import ALL_KEYS, key_to_bitmap
from metaraft.direct.unapplied_keys import APPLIED_ENTRIES_KEPT, UnappliedKeys
from metaraft.protocol.commands.chunks import AddHolders
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.steward import RaiseLevel
from metaraft.protocol.model import Replicated
from metaraft.state.machine import decode_batch
from tests.metaraft.metadata import START_MS, batch, envelope, key_of, put


def batch_of(*commands):
    return decode_batch(batch(START_MS, [envelope(command, key_of(1), START_MS) for command in commands]))


def test_a_key_is_named_until_its_last_write_is_applied() -> None:
    unapplied = UnappliedKeys()
    unapplied.record_proposed_batch(5, batch_of(put("a"), put("a"), DeleteObject("b", "b")))
    unapplied.record_proposed_batch(6, batch_of(put("a"), AddHolders(Replicated(3), ())))
    named = [unapplied.keys]
    for applied in (4, 5, 6):
        unapplied.record_applied_index(applied)
        named.append(unapplied.keys)
    both = key_to_bitmap("a") | key_to_bitmap("b")
    assert named == [both, both, key_to_bitmap("a"), 0]


def test_any_other_command_names_all_keys() -> None:
    unapplied = UnappliedKeys()
    unapplied.record_proposed_batch(5, batch_of(put("a"), RaiseLevel(2)))
    assert unapplied.keys == ALL_KEYS


def test_applied_keys_are_named_to_a_database_that_lags_until_they_are_forgotten():
    unapplied = UnappliedKeys()
    for index, key in enumerate("abc", 5):
        unapplied.record_proposed_batch(index, batch_of(put(key)))
    unapplied.record_applied_index(6)
    a, b, c = map(key_to_bitmap, "abc")
    assert [unapplied.keys_changed_after_index(index) for index in (4, 5, 6, 7)] == [a | b | c, b | c, c, 0]
    for index in range(8, 8 + APPLIED_ENTRIES_KEPT):
        unapplied.record_proposed_batch(index, batch_of(put("a")))
        unapplied.record_applied_index(index)
    assert [unapplied.keys_changed_after_index(6), unapplied.keys_changed_after_index(7)] == [ALL_KEYS, a]
