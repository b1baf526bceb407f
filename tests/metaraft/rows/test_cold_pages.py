"""When reads leave the event loop, and what they return in threads."""

import ctypes
import itertools
import mmap
import threading
from types import SimpleNamespace

import pytest
import trio

from cluster.linux import is_in_page_cache, libc
from metaraft.direct.reader import DirectReader
from metaraft.protocol.queries.objects import ListObjects
from metaraft.query.frequent import FREQUENT_QUERY_FUNCTIONS
from metaraft.query.full_pages import fill_listing_page
from metaraft.rows import cold_pages, thread_reader
from metaraft.rows.cold_pages import MayBlock, PageFaultTracker, ReadTransactionRunner
from metaraft.rows.uncommitted import UncommittedRows
from tests.metaraft.metadata import put, with_bucket
from tests.metaraft.tracked_rows import Tracked, create

AT_PAGESZ = 6  # from elf.h


@pytest.fixture
def readers(tmp_path):
    metadata = with_bucket()
    for key in "abc":
        metadata.do(put(key, bytes(mmap.PAGESIZE - 96)))
    create(tmp_path, metadata.rows.scan(b"\1", b"\xff"))
    with Tracked(tmp_path) as database:
        yield ReadTransactionRunner(database.tree, PageFaultTracker())


def listing(rows, after=""):
    return FREQUENT_QUERY_FUNCTIONS[ListObjects](rows, 1, ListObjects("b", after=after), 100)


def test_each_frequent_query_is_read_directly():
    assert DirectReader.queries == FREQUENT_QUERY_FUNCTIONS.keys()


async def test_a_drive_that_may_stall_is_read_in_threads_which_report_their_wait(readers, monkeypatch):
    monkeypatch.setattr(cold_pages, "time", clock := SimpleNamespace(monotonic=lambda: 0))

    def wait(_rows):
        clock.monotonic = lambda: 20
        return readers.stalled_s

    readers.pages.may_stall = True
    with pytest.raises(MayBlock):
        readers.read_nowait(listing)
    assert (await readers.read_in_thread(wait), readers.stalled_s) == (20, 0)


def test_the_kernel_tells_which_pages_are_cached(monkeypatch):
    monkeypatch.setattr(mmap, "PAGESIZE", libc.getauxval(AT_PAGESZ))  # `tests/test_large_pages.py` reports another size
    with mmap.mmap(-1, 3 * mmap.PAGESIZE) as pages:
        pages.madvise(mmap.MADV_RANDOM)
        pages[mmap.PAGESIZE] = 1
        middle = ctypes.addressof(ctypes.c_char.from_buffer(pages)) + mmap.PAGESIZE
        assert is_in_page_cache(middle, mmap.PAGESIZE)
        assert is_in_page_cache(middle + 512, 512)
        assert not is_in_page_cache(middle - 1, 2)
        assert not is_in_page_cache(middle + 1, mmap.PAGESIZE)
    assert not is_in_page_cache(0, 1), "the call fails"


def test_a_member_reads_no_large_database_on_its_event_loop(readers):
    readers.pages.is_large = True
    with pytest.raises(MayBlock):
        readers.read_nowait(listing)


def test_a_page_is_not_filled_on_the_event_loop_with_uncommitted_rows(readers):
    def fill(rows):
        return fill_listing_page(UncommittedRows(1, {}, ()).on_top_of(rows), None, None)

    with pytest.raises(MayBlock):
        readers.read_nowait(fill)


def test_a_large_database_is_read_on_the_event_loop_until_any_page_is_missing(readers, monkeypatch):
    readers = ReadTransactionRunner(readers.tree, readers.pages, asks_kernel=True)
    page, asked = readers.read_nowait(listing), set()
    monkeypatch.setattr(cold_pages, "count_major_faults", lambda: 0)
    monkeypatch.setattr(cold_pages, "is_in_page_cache", lambda address, _: asked.add(address) is None)
    readers.pages.is_large = True
    assert readers.read_nowait(listing) == page
    assert len(asked) > len(page.objects), "each long value has its own page"
    for missing in asked:
        monkeypatch.setattr(cold_pages, "is_in_page_cache", lambda address, _, missing=missing: address != missing)
        with pytest.raises(MayBlock):
            readers.read_nowait(listing)
    readers.pages.is_large = False
    assert readers.read_nowait(listing) == page


async def test_a_slow_read_leaves_the_event_loop_only_after_a_fault(readers, monkeypatch):
    monkeypatch.setattr(cold_pages, "SLOW_READ_S", -1)
    monkeypatch.setattr(thread_reader, "LISTING_TIME_LIMIT_S", 1000)
    monkeypatch.setattr(cold_pages, "count_major_faults", lambda: 0)
    page = readers.read_nowait(listing)
    monkeypatch.setattr(cold_pages, "count_major_faults", itertools.count(1).__next__)
    with pytest.raises(MayBlock):
        readers.read_nowait(listing)
    assert readers.pages.faults_until > readers.pages.read_began
    assert await readers.read_in_thread(listing) == page


@pytest.mark.parametrize(("is_large", "waited_s", "cold_s"), [(False, 0.005, 0.1), (False, 3, 10), (True, 0.004, 10)])
def test_a_short_wait_makes_a_small_database_cold_only_for_a_moment(monkeypatch, is_large, waited_s, cold_s):
    monkeypatch.setattr(cold_pages, "count_major_faults", itertools.count().__next__)
    monkeypatch.setattr(cold_pages, "time", SimpleNamespace(monotonic=iter((-waited_s, 0)).__next__))
    pages = PageFaultTracker()
    pages.is_large = is_large
    pages.call_and_record_faults(lambda: None)
    assert pages.faults_until == pytest.approx(cold_s)


async def test_a_slow_drive_shortens_pages_and_no_key_is_lost(readers, monkeypatch):
    monkeypatch.setattr(thread_reader, "LISTING_TIME_LIMIT_S", -1)
    pages, after = [], ""
    while after is not None:
        page = await readers.read_in_thread(listing, after)
        pages.append([one.key for one in page.objects])
        after = page.next_after
    assert pages == [["a"], ["b"], ["c"]]


async def test_a_read_that_waits_delays_no_other_and_keeps_its_database_open_after_a_cancel(readers):
    gate, pages = threading.Event(), []
    with trio.move_on_after(0):
        await readers.read_in_thread(lambda rows: gate.wait() and pages.append(listing(rows)))
    assert (await readers.read_in_thread(listing)).objects
    trio.lowlevel.current_trio_token().run_sync_soon(gate.set)
    await readers.aclose()
    assert pages
