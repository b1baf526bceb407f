"""Keeps a repeated import from creating the users, keys and permissions that somebody has removed in this cluster.

An import record lists each item that an import has created or found. It belongs to the cluster and not to a source,
because an IAM export does not identify its MinIO server.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from api.migration.importing.confirmations import DELETED_REASON
from api.migration.importing.record import ImportRecord
from cluster.errors import Refused
from trilith._client.ports import fetch_ports_document
from trilith._client.settings import ConnectionSettings


class Removals:
    """Tracks the imported items of a cluster, by names such as `key backup`. Without a `record`, nothing is tracked.
    With `copies_deleted`, removed items are created again."""

    def __init__(self, record: ImportRecord | None = None, *, copies_deleted: bool = False) -> None:
        self._record, self._copies_deleted = record, copies_deleted
        self.removed_links: dict[str, str] = {}
        """The memberships and policy attachments that were not added again, each with the reason."""

    def create(self, item: str, create: Callable[[], object]) -> None:
        """Create an item that this cluster lacks. Raises Refused (DeletedHere) if an import has created it before."""
        if self._was_imported(item):
            raise Refused("DeletedHere", DELETED_REASON)
        create()
        self.confirm(item)

    def link(self, item: str, add: Callable[[], object], exists: Callable[[], bool]) -> None:
        """Add a membership or attach a policy, unless an import has done that before.

        A removed link raises no error, because the user's other permissions and keys must not depend on it.
        """
        if not self._was_imported(item):
            add()
            self.confirm(item)
        elif not exists():
            self.removed_links[item] = DELETED_REASON

    def confirm(self, item: str) -> None:
        """Record that this cluster has an item."""
        if self._record is not None:
            self._record.confirm_item(item)

    def _was_imported(self, item: str) -> bool:
        return not self._copies_deleted and self._record is not None and self._record.is_confirmed(item)


@contextmanager
def track_removals(access: ConnectionSettings, *, copies_deleted: bool) -> Iterator[Removals]:
    """Open the record of a cluster's imported users. Raises the errors of `ImportRecord`."""
    ports = fetch_ports_document(access)
    with ImportRecord("MinIO's users", access.endpoint if ports is None else ports.cluster_id) as record:
        yield Removals(record, copies_deleted=copies_deleted)
