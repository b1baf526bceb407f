"""Compares the counts of storage classes with their versions and uploads, for `trilith check`. Pure reads."""

from collections import Counter
from collections.abc import Iterator
from itertools import chain

from metaraft.protocol.model import StorageClass
from metaraft.rows.classes import all_classes
from metaraft.rows.lookups import decode_upload, decode_version, rows_below
from metaraft.rows.schema import Kind, Reader, space_key


def wrong_classes(rows: Reader, space: int) -> Iterator[str]:
    """A line for each class whose counts are wrong."""
    defined = {one.storage_class: (one.bytes, one.objects, one.uploads) for one in all_classes(rows).values()}
    if not defined:  # spares clusters without classes a pass over all versions
        return
    size, objects, uploads = (Counter[StorageClass | None]() for _ in range(3))
    for _, value in chain(*(rows_below(rows, space_key(space, kind)) for kind in (Kind.VERSION, Kind.PAST))):
        version = decode_version(value)
        size[version.storage_class] += version.size
        objects[version.storage_class] += 1
    uploads.update(decode_upload(value).storage_class for _, value in rows_below(rows, space_key(space, Kind.UPLOAD)))
    for one in filter(None, dict.fromkeys((*defined, *objects, *uploads))):
        if (found := (size[one], objects[one], uploads[one])) != defined.get(one):
            yield f"the class {one.name} has (bytes, versions, uploads) {found}, but counts {defined.get(one)}"
