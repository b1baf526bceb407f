"""Which entries wake the drive of a mirror, and which call for a new base."""

import pytest

from metaraft.mirror.effects import EntryEffect, classify_log_entry_effect
from metaraft.protocol.commands.bucket_snapshots import EraseKey
from metaraft.protocol.commands.rewrites import Rewrite
from metaraft.protocol.commands.steward import AcquireLease, RaiseLevel, Touch
from metaraft.protocol.encryption import Encryption
from tests.metaraft.metadata import batch, envelope, key_of


@pytest.mark.parametrize(
    ("command", "effect"),
    [
        (AcquireLease("steward-1", 1), EntryEffect.ROUTINE),
        (RaiseLevel(2), EntryEffect.CHANGES),
        (Rewrite("b", "erase_key", 1, b""), EntryEffect.CHANGES),
        (Rewrite("b", "k", 1, b"", Encryption("s3", None)), EntryEffect.ERASES),
        (EraseKey("b", "k"), EntryEffect.ERASES),
    ],
)
def test_the_strongest_command_of_an_entry_decides(command, effect):
    assert (
        classify_log_entry_effect(batch(1, [envelope(one, key_of(1), 1) for one in (Touch(), command, Touch())]))
        is effect
    )
