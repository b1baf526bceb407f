"""Names in a zip file stay inside the folder that it is unpacked in, and never replace each other."""

import ntpath
import posixpath

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.operator.console.zips.names import EntryNames


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        (["a/b.txt", "é 12:00.log", ".profile", "a/"], ["a/b.txt", "é 12:00.log", ".profile", "a/"]),
        (["../x", "/etc/x", "a//b", "a/./.. "], ["__/x", "_/etc/x", "a/_/b", "a/_ (2)/___"]),
        (["..\\x", "C:x", "a\nb"], [".._x", "C_x", "a_b"]),
        (["a.txt", "A.TXT", "a (2).txt", "A.txt"], ["a.txt", "A (2).TXT", "a (2) (2).txt", "A (3).txt"]),
        (["a", "a/b", "a/c"], ["a", "a (2)/b", "a (2)/c"]),
        (["\u00e9", "e\u0301"], ["\u00e9", "e\u0301 (2)"]),
    ],
)
def test_only_unsafe_or_taken_names_change(keys, expected) -> None:
    names = EntryNames()
    assert [names.add(key, is_empty=True) for key in keys] == expected


def test_an_object_with_content_is_a_file_although_its_key_ends_with_a_slash() -> None:
    assert EntryNames().add("a/", is_empty=False) == "a/_"


@given(st.lists(st.text("aA./\\: _(2)", min_size=1, max_size=7), unique=True, max_size=20))
def test_each_file_has_a_place_of_its_own_inside_the_folder(keys) -> None:
    names = EntryNames()
    found = [names.add(key, is_empty=False) for key in keys]
    for system, folder in ((posixpath, "/to"), (ntpath, "D:\\to")):
        paths = [system.normpath(system.join(folder, name)).lower() + system.sep for name in found]
        assert all(path.startswith(folder.lower() + system.sep) for path in paths)
        assert all(sum(other.startswith(path) for other in paths) == 1 for path in paths)
