"""Crash states of a recorded member: all open with everything acknowledged, and the search detects missing syncs."""

import tempfile
from collections.abc import Iterator
from pathlib import Path, PurePath

import pytest

from chaos.crash import search as crash_states
from chaos.crash.check import RecoveredState, ReferenceEntry, describe_lost_state
from chaos.crash.file_model import FileSystemModel
from chaos.crash.search import Report, StraceRecording

pytestmark = pytest.mark.probe

OPERATIONS = 24


@pytest.fixture(scope="module")
def recording() -> Iterator[StraceRecording]:
    with tempfile.TemporaryDirectory(prefix="tl") as folder:
        recorded = StraceRecording(Path(folder), OPERATIONS)
        recorded.record_workload()
        yield recorded


def search(recording: StraceRecording, states_max: int | None, kind: type[FileSystemModel] = FileSystemModel) -> Report:
    return crash_states.check_crash_states(
        recording, subsets=2, seed=7, states_max=states_max, say=lambda text: None, kind=kind
    )


def test_crash_states_open_with_everything_acknowledged(recording: StraceRecording) -> None:
    report = search(recording, 150)
    assert report.violations == []
    assert report.distinct > 75
    assert report.behind > 5  # the journal had entries that the database had lost
    assert {"pwrite64", "writev", "fdatasync", "fsync", "rename"} <= set(report.calls)


class UnsyncedJournal(FileSystemModel):
    """A disk that ignores syncs of the journal."""

    def sync(self, path: PurePath, since: int) -> None:
        """Sync files outside the journal."""
        if "journal" not in path.parts:
            super().sync(path, since)


class UnsyncedStore(FileSystemModel):
    """A disk that ignores syncs of the database."""

    def sync(self, path: PurePath, since: int) -> None:
        """Sync files outside the database."""
        if "store" not in path.parts:
            super().sync(path, since)


@pytest.mark.parametrize("kind", [UnsyncedJournal, UnsyncedStore])
def test_the_search_detects_missing_syncs(recording: StraceRecording, kind: type[FileSystemModel]) -> None:
    assert search(recording, 60, kind).violations


@pytest.mark.parametrize(
    ("found", "missing"),
    [
        (RecoveredState(last=7, term=3, voted_for=1), ""),
        (RecoveredState(last=9, term=4, voted_for=None), ""),  # it saw a later term
        (RecoveredState(last=6, term=3, voted_for=1), "entry 7"),
        (RecoveredState(last=7, term=2, voted_for=1), "term is 2"),
        (RecoveredState(last=7, term=3, voted_for=None), "vote of term 3"),
        (RecoveredState(last=7, term=3, voted_for=2), "vote of term 3"),
    ],
)
def test_an_acknowledged_entry_requires_its_term_and_the_vote_in_it(found: RecoveredState, missing: str) -> None:
    wrong = describe_lost_state(found, ReferenceEntry(7, 3, b"", ""), 1)
    assert missing in wrong
    assert bool(wrong) == bool(missing)


@pytest.mark.long
@pytest.mark.parametrize("on_hard_drive", [False, True])
@pytest.mark.parametrize(("states_max", "distinct"), [(150, 75), pytest.param(None, 3000, marks=pytest.mark.soak)])
def test_crash_states_of_200_operations_open_with_everything_acknowledged(
    states_max: int | None, distinct: int, on_hard_drive: bool
) -> None:
    with tempfile.TemporaryDirectory(prefix="tl") as folder:
        recorded = StraceRecording(Path(folder), 200, on_hard_drive=on_hard_drive)
        recorded.record_workload()
        report = crash_states.check_crash_states(
            recorded, subsets=4, seed=11, states_max=states_max, say=lambda text: None
        )
    assert report.violations == []
    assert report.distinct > distinct
    assert report.calls["rename"] > 1  # segments were created,
    assert report.calls["unlink"] > 0  # and deleted
