"""Keeps the page checksums of a member's database current (`metaraft.rows.page_checksums`). All functions block.

* After a commit, the change of LMDB's free list shows which pages the commit has written. Their checksums are computed
  from the page cache, which still has what was written. If the kernel has already evicted such a page, and the drive
  has lost it, then the page has an older transaction id.
* The pages that the commit has replaced are verified once more, because LMDB has copied their rows. That
  skips the leaves that were verified just before the commit, which reads no leaf.
* LMDB keeps the pages of the last two commits. So a start repeats these steps for the last commit, if a crash has kept
  it out of the file `data.sums` (`metaraft.storage.checksum_file`). It then also verifies that commit's rows.
* A database without a matching file is verified completely before it is used (`metaraft.storage.page_check`).
* If the drive has lost the newest header, the database opens at the commit before, and the member applies its log from
  there.
"""

from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

import lmdb
import trio
from awscrt.checksums import crc64nvme

from cluster.errors import Corrupt
from cluster.log import get_logger
from metaraft.rows.free_list import FreeList
from metaraft.rows.lmdb import open_file_read_only, translate_lmdb_errors, used_bytes
from metaraft.rows.page_checksums import CHECKSUM_MASK, PageChecksums, page_checksum
from metaraft.rows.schema import APPLIED_KEY
from metaraft.rows.tree import FILE_HEADER, OVERFLOW, PAGE_HEADER, Tree
from metaraft.rows.used_pages import UsedPages
from metaraft.rows.verified_pages import VerifiedTree, wrong_checksum_error
from metaraft.rows.verified_writes import VerifyingRows
from metaraft.storage.checksum_file import ChecksumFile
from metaraft.storage.page_check import compute_checksums, verify_all_pages, verify_commit
from metaraft.storage.stamp import SMALL_DATABASE_BYTES_MAX

_OLDEST_FREE_LIST_PAGES = 64
"""How many pages of the free list a transaction is assumed to read, besides one for each leaf that it uses. Each of
them lists dozens of free pages. A commit verifies the whole list."""

_log = get_logger("metaraft")


class PageTracker:
    """Begins and commits the write transactions of one database. `tree` begins its read transactions.

    The methods raise Corrupt if the database is damaged, lmdb.Error if LMDB fails, and OSError if the drive fails.
    """

    def __init__(self, env: lmdb.Environment, database: Path, *, saves: bool = True) -> None:
        """Load or compute the page checksums of the file `database`, which `env` has open. Without `saves`, nothing is
        written."""
        self.tree = VerifiedTree(env, PageChecksums.create())
        self.file = ChecksumFile(database, self.tree.checksums)
        self._unsaved: dict[int, int] = {}
        self._confirmed_leaves: set[int] = set()  # verified after LMDB has last read them in this transaction
        transaction = env.info()["last_txnid"]
        if not self._try_to_load(transaction):
            if (size := used_bytes(env)) > SMALL_DATABASE_BYTES_MAX:
                _log.warning("verifying_database", reason="it has no matching page checksums", bytes=size)
            compute_checksums(self.tree, database, transaction, self.tree.checksums)
            verify_all_pages(self.tree, database, transaction)
            self._read_free_list()
            self.file, self._unsaved = ChecksumFile(database, self.tree.checksums), {}
            if saves:
                self.file.rewrite(self._free.last_page)
        if saves:
            self.file.drop_later_records()
            self.save()

    def begin(self, set_hash: int) -> tuple[lmdb.Transaction[memoryview], VerifyingRows]:
        """Begin a write transaction on rows with this set hash."""
        txn = self.tree.env.begin(write=True, buffers=True)
        try:
            self._pages = pages = self._pages_of(txn.id() - 1)
            oldest = self._free.pages[:_OLDEST_FREE_LIST_PAGES]
            self._oldest_free = [*map(pages.read_page, oldest)], [*map(self.tree.place_of, oldest)]
            return txn, VerifyingRows(txn, set_hash, pages)
        except BaseException:
            txn.abort()
            raise

    def confirm(self, rows: VerifyingRows, *, commits: bool = False) -> None:
        """Verify once more the pages that the open transaction has used. Call this before its results are used, and
        with `commits` before its commit. An outdated free list would make LMDB overwrite rows."""
        free = self._free.pages
        others = free[_OLDEST_FREE_LIST_PAGES : None if commits else _OLDEST_FREE_LIST_PAGES + len(self._pages.leaves)]
        for number in others if commits else ():
            self.tree.preload_page(number, self._free.last_page)
        self._confirmed_leaves = {leaf.number for leaf in self._pages.unconfirmed_leaves} if commits else set()
        rows.confirm(others if all(map(bytes.startswith, *self._oldest_free, strict=True)) else free)

    def raise_if_damaged(self) -> None:
        """Raise Corrupt if a page of a failed transaction has changed since it was verified. Such a page can cause any
        error in LMDB or in the state machine."""
        self._pages.confirm(self._free.pages[:_OLDEST_FREE_LIST_PAGES])

    def commit(self, txn: lmdb.Transaction[memoryview]) -> None:
        """Commit the transaction, and enter its pages into the table. Call `save` afterwards."""
        checksums = self.tree.checksums
        checksums.is_updating = True
        try:
            txn.commit()
            if self._pages.changed_bytes:  # otherwise LMDB has written nothing, and uses the transaction's id again
                self._enter_next_commit()
        finally:
            checksums.is_updating = False

    def save(self) -> None:
        """Append the last commit to the file."""
        if self._unsaved:
            self.file.append(self._unsaved, self._free.last_page, self.tree.page_bytes)
            self._unsaved = {}

    def _try_to_load(self, transaction: int) -> bool:
        """Fill the table from the file, and return whether it matches the database at this transaction."""
        self.file.load(transaction)
        if (loaded := self.tree.checksums.transaction) < max(1, transaction - 1):
            return False
        try:
            self._read_free_list()
            if loaded < transaction:
                verify_commit(self.tree, transaction, *self._enter_next_commit())
            # Another history of commits may have an equal header, but differs in the row with the applied index.
            self._pages_of(transaction).leaf_for(APPLIED_KEY)
        except Corrupt:
            return False
        return True

    def _pages_of(self, transaction: int) -> UsedPages:
        return UsedPages(self.tree, self.tree.verify_header(transaction))

    def _read_free_list(self) -> None:
        transaction = self.tree.checksums.transaction
        self._pages = self._pages_of(transaction)  # for the commit on which the next write transaction builds
        self._free = FreeList(self.tree, transaction, self._pages.read_page)

    def _enter_next_commit(self) -> tuple[set[int], set[int]]:
        """Enter the next commit into the table, and return the pages that it has written and freed."""
        tree, checksums, previous = self.tree, self.tree.checksums, self._pages
        transaction = checksums.transaction + 1
        _, _, root, last_page, written_by = FILE_HEADER.unpack(header := tree.read_header(transaction))
        if written_by != transaction:
            raise wrong_checksum_error(transaction & 1)
        free = FreeList(tree, transaction, partial(tree.read_page, last_page=last_page), self._free)
        written, freed = free.changes_since(self._free)
        if root not in written or min(freed, default=2) < 2 or max(freed, default=0) > self._free.last_page:
            raise wrong_checksum_error(transaction & 1)
        previous.confirm(freed - self._confirmed_leaves)
        changed = _checksums_of_new_pages(tree, sorted(written), transaction, last_page)
        changed[transaction & 1] = page_checksum(header)
        checksums.grow(last_page)
        entries = checksums.entries
        for number, checksum in changed.items():
            entries[number] = checksum
        checksums.publish(transaction)
        self._free, self._unsaved = free, changed
        return written, freed


def _checksums_of_new_pages(tree: Tree, numbers: list[int], transaction: int, last_page: int) -> dict[int, int]:
    found, value_end, file, size = {}, 0, tree.map, tree.page_bytes
    for number in numbers:
        if number > last_page or not (page := file[(at := number * size) : at + size]):
            raise wrong_checksum_error(number)
        # The header is read last, so that it also shows a page that was replaced while its checksum was computed.
        found[number] = crc64nvme(page) & CHECKSUM_MASK
        if number >= value_end:  # only the first overflow page of a value has a header
            own, written_by, kind, low, high = PAGE_HEADER.unpack_from(page)
            if own != number or written_by != transaction:
                raise wrong_checksum_error(number)
            if kind == OVERFLOW:
                value_end = number + (high << 16 | low)
    return found


def save_checksums_of_copy(database: Path, on_piece: Callable[[], object] = int) -> None:
    """Save the page checksums of a closed copy of a database, so that it opens without a full check. The caller must
    verify all rows of the copy afterwards.

    Raises Corrupt if the file is damaged, and OSError if it cannot be read.
    """
    with translate_lmdb_errors(database), closing(open_file_read_only(database)) as env:
        info, checksums = env.info(), PageChecksums.create()
        compute_checksums(Tree(env), database, info["last_txnid"], checksums, on_piece)
        ChecksumFile(database, checksums).rewrite(info["last_pgno"])


async def save_checksums_of_copy_in_thread(database: Path) -> None:
    """Run `save_checksums_of_copy` in a thread, which a cancellation stops."""
    await trio.to_thread.run_sync(save_checksums_of_copy, database, trio.from_thread.check_cancelled)
