"""Lists the deleted objects of a versioned bucket that can be restored.

An object is deleted if its newest version is a delete marker, and can be restored if it also has a version with
content. There is no index of such objects, so a page examines a bounded number of versions and may be empty although
more pages follow.
"""

from collections.abc import Iterator, Sequence
from itertools import groupby, takewhile
from typing import NamedTuple

from api.core.access.call import Call
from api.core.operations.listings import Listing
from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.queries.objects import ListedVersion

_AFTER_FOLDER = "\U0010ffff" * 2
"""A suffix that makes the name of a folder sort after the keys in that folder."""


class DeletedObject(NamedTuple):
    """The newest version with content of a deleted object, and the delete markers that hide it, newest first."""

    version: ListedVersion
    markers: tuple[ListedVersion, ...]


class DeletedPage(NamedTuple):
    """One page of deleted objects. `folders` are the subfolders that contain deleted objects, at any depth."""

    objects: list[DeletedObject]
    folders: list[str]
    next_after: str | None


async def list_deleted(
    listing: Listing, bucket: str, prefix: str, after: str, call: Call, *, with_folders: bool
) -> DeletedPage:
    """Return the next deleted objects after the key `after`. With `with_folders`, the objects in subfolders of the
    prefix are only reported as their folder.

    Raises Refused (NoSuchBucket).
    """
    found = await listing.list_versions(bucket, prefix, "", after, None, LIST_LIMIT_MAX, call)
    versions, last = found.versions, None if found.next_after is None else found.next_after[0]
    if last is not None and (whole := tuple(one for one in versions if one.key != last)):
        versions, last = whole, whole[-1].key  # the page may have ended among the delete markers of its last key
    objects, folders = list[DeletedObject](), dict[str, None]()
    for one in _deleted_objects(versions):
        name, slash, _ = one.version.key.removeprefix(prefix).partition("/")
        if with_folders and slash:
            folders[f"{prefix}{name}/"] = None
        else:
            objects.append(one)
    if last is not None and folders and last.startswith(folder := next(reversed(folders))):
        last = max(last, folder + _AFTER_FOLDER)
    return DeletedPage(objects, [*folders], last)


def _deleted_objects(versions: Sequence[ListedVersion]) -> Iterator[DeletedObject]:
    for _, group in groupby(versions, lambda one: one.key):
        of_key = tuple(group)
        markers = tuple(takewhile(lambda one: one.delete_marker, of_key))
        if 0 < len(markers) < len(of_key):
            yield DeletedObject(of_key[len(markers)], markers)
