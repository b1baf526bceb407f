"""The model of crash states: synced changes are durable, and each other change may be lost."""

from pathlib import PurePath
from random import Random

from chaos.crash.file_model import PAGE_BYTES, CrashOutcome, FileSystemModel

FOLDER = PurePath("/m")
A, B = FOLDER / "a", FOLDER / "b"


def contents(files: FileSystemModel, subsets: int = 0) -> set[tuple[tuple[str, bytes], ...]]:
    """All crash states, as names and contents."""
    return {
        tuple(sorted((path.name, content) for path, content in files.contents_after_crash(choice).items()))
        for choice in files.crash_outcomes(Random(1), subsets)
    }


def test_each_unsynced_change_may_be_lost_independently() -> None:
    files = FileSystemModel({A: b"...."})
    files.write(A, 0, b"1")
    files.write(A, 2, b"2")
    assert contents(files) == {((("a"), found),) for found in (b"....", b"1...", b"..2.", b"1.2.")}


def test_a_sync_makes_only_changes_before_its_begin_durable() -> None:
    files = FileSystemModel({A: b".."})
    files.write(A, 0, b"1")
    began = files.last_change_number
    files.write(A, 1, b"2")
    files.sync(A, began)
    assert contents(files) == {(("a", b"1."),), (("a", b"12"),)}


def test_names_are_durable_only_after_a_sync_of_the_folder() -> None:
    files = FileSystemModel({A: b"old"})
    files.create(B)
    files.write(B, 0, b"new")
    files.sync(B, files.last_change_number)
    files.rename(B, A)
    assert (("a", b"old"),) in contents(files)
    assert (("a", b"new"),) in contents(files)
    files.sync(FOLDER, files.last_change_number)
    assert contents(files) == {(("a", b"new"),)}
    files.unlink(A)
    assert contents(files) == {(("a", b"new"),), ()}


def test_a_write_is_split_into_pages_and_a_page_may_be_torn() -> None:
    files = FileSystemModel({A: b""})
    files.write(A, 0, b"x" * (2 * PAGE_BYTES))
    lengths = {len(dict(state)["a"].rstrip(b"\0")) for state in contents(files, 40)}
    assert {0, PAGE_BYTES, 2 * PAGE_BYTES} < lengths
    assert all(length % 512 == 0 for length in lengths)
    assert lengths & set(range(512, PAGE_BYTES, 512))


def test_an_unsynced_size_may_be_lost_and_extending_keeps_the_content() -> None:
    files = FileSystemModel({A: b"12"})
    files.resize(A, 4, extend_only=True)
    files.resize(A, 1)
    assert contents(files) == {(("a", found),) for found in (b"12", b"12\0\0", b"1")}
    assert files.content(A) == b"1"


def test_states_have_the_same_identity_only_if_they_are_equal() -> None:
    files = FileSystemModel({A: b"."})
    files.write(A, 0, b"1")
    first = {
        files.crash_state_key(choice): files.contents_after_crash(choice)
        for choice in files.crash_outcomes(Random(1), 0)
    }
    files.write(A, 0, b"2")
    second = {
        files.crash_state_key(choice): files.contents_after_crash(choice)
        for choice in files.crash_outcomes(Random(1), 0)
    }
    for identity in first.keys() & second.keys():
        assert first[identity] == second[identity]
    assert files.crash_state_key(CrashOutcome(frozenset())) in first.keys() & second.keys()
    files.sync(A, files.last_change_number)
    assert files.crash_state_key(CrashOutcome(frozenset())) not in first
