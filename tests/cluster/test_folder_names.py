"""A folder's name never selects its siblings."""

from typing import NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.errors import Refused
from trilith._protocol.folder_names import KeySelection

TEXTS = st.text("a/.0", max_size=4)


class Entry(NamedTuple):
    key: str


@given(st.lists(TEXTS.filter(bool)), TEXTS, st.booleans())
def test_a_listing_has_the_object_and_the_folder_or_fails_if_only_siblings_match(keys, name, is_partial):
    beginning = [key for key in sorted(keys) if key.startswith(name)]
    takes_all = is_partial or name[-1:] in ("", "/")
    wanted = [key for key in beginning if takes_all or key.removeprefix(name)[:1] in ("", "/")]
    selection = KeySelection(name, is_partial)
    entries = selection.entries(lambda prefix: [Entry(key) for key in sorted(keys) if key.startswith(prefix)])
    assert [key for key in sorted(keys) if selection.selects(key)] == wanted
    if beginning and not wanted:
        with pytest.raises(Refused, match="--partial-name"):
            list(entries)
    else:
        assert [entry.key for entry in entries] == wanted


def test_a_rule_needs_a_slash_or_a_partial_name():
    assert [KeySelection(*one).rule_prefix() for one in (("",), ("logs/",), ("log-", True))] == ["", "logs/", "log-"]
    with pytest.raises(Refused, match="write 'logs/' for the folder, or add --partial-name"):
        KeySelection("logs").rule_prefix()
