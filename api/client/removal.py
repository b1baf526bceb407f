"""Deletes many objects in batches, with one transaction per batch."""

from collections.abc import Callable, Iterable, Iterator
from itertools import batched

import msgspec

from cluster.errors import Refused
from metaraft.protocol.commands.transactions import OPERATIONS_MAX
from trilith._client import objects
from trilith._client.http import HttpClient
from trilith._client.names import Name
from trilith._protocol.transactions_schema import PATH, AnyOperation, DeleteOperation, Transaction


def remove_objects(
    client: HttpClient,
    names: Iterable[Name],
    *,
    bypass: bool = False,
    on_refused: Callable[[Name, Refused], None] | None = None,
) -> Iterator[Name]:
    """Delete the objects or versions in batches, and yield each name once it is deleted.

    With `on_refused`, a name that is refused is reported to that callback, which raises to stop the others.
    """
    for batch in batched(names, OPERATIONS_MAX, strict=False):
        if len(batch) > 1 and _remove_objects_in_transaction(client, batch, bypass=bypass):
            yield from batch
            continue
        for name in batch:
            try:
                objects.remove(client, name, bypass=bypass)
            except Refused as error:
                if on_refused is None:
                    raise
                on_refused(name, error)
            else:
                yield name


def _remove_objects_in_transaction(client: HttpClient, names: Iterable[Name], *, bypass: bool) -> bool:
    """Delete all names in one transaction.

    Returns False, and deletes nothing, if one name is refused.
    """
    operations: list[AnyOperation] = [
        DeleteOperation(bucket=name.bucket, key=name.key, version_id=name.version, bypass=bypass) for name in names
    ]
    try:
        client.send_json("POST", PATH, msgspec.json.encode(Transaction(operations=operations))).body()
    except Refused:
        return False
    return True
