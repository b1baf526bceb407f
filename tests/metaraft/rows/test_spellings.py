"""The search for names that differ only in letter case, against a scan of all names."""

from hypothesis import given
from hypothesis import strategies as st

from metaraft.rows.memory import MemoryRows
from metaraft.rows.spellings import find_case_variants

NAMES = st.text("aAbB_1", min_size=1, max_size=4)


class CountingRows(MemoryRows):
    seeks = 0

    def first(self, start, stop):
        self.seeks += 1
        return super().first(start, stop)


def rows_with(names):
    rows = CountingRows()
    for key in (b"m", b"o", *(b"n" + name.encode() for name in names)):
        rows.put(key, b"")
    return rows


@given(st.sets(NAMES, max_size=60), NAMES)
def test_all_spellings_are_found_and_no_row_is_read_twice(names, name):
    rows = rows_with(names)
    assert find_case_variants(rows, b"n", name, 3) == sorted(one for one in names if one.lower() == name.lower())
    assert rows.seeks <= len(names) + 1
    assert find_case_variants(rows, b"n", name, 2) == sorted(names & {name})


def test_few_rows_are_read_among_many_names():
    rows = rows_with([f"{word}{number}" for word in ("app", "User", "user") for number in range(1000)])
    assert find_case_variants(rows, b"n", "USER500", 3) == ["User500", "user500"]
    assert rows.seeks <= 6
