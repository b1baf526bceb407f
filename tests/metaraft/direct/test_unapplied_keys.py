"""Which keys a leader leaves out of direct reads, and for how long."""

from metaraft.direct.notices import ALL_KEYS, key_bit
from metaraft.direct.unapplied_keys import KEPT_MAX, UnappliedKeys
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
    unapplied.note_proposed(5, batch_of(put("a"), put("a"), DeleteObject("b", "b")))
    unapplied.note_proposed(6, batch_of(put("a"), AddHolders(Replicated(3), ())))
    named = [unapplied.keys]
    for applied in (4, 5, 6):
        unapplied.note_applied(applied)
        named.append(unapplied.keys)
    both = key_bit("a") | key_bit("b")
    assert named == [both, both, key_bit("a"), 0]


def test_any_other_command_names_all_keys() -> None:
    unapplied = UnappliedKeys()
    unapplied.note_proposed(5, batch_of(put("a"), RaiseLevel(2)))
    assert unapplied.keys == ALL_KEYS


def test_applied_keys_are_named_to_a_database_that_lags_until_they_are_forgotten():
    unapplied = UnappliedKeys()
    for index, key in enumerate("abc", 5):
        unapplied.note_proposed(index, batch_of(put(key)))
    unapplied.note_applied(6)
    a, b, c = map(key_bit, "abc")
    assert [unapplied.after(index) for index in (4, 5, 6, 7)] == [a | b | c, b | c, c, c]
    for index in range(8, 8 + KEPT_MAX):
        unapplied.note_proposed(index, batch_of(put("a")))
        unapplied.note_applied(index)
    assert [unapplied.after(6), unapplied.after(7)] == [ALL_KEYS, a]
