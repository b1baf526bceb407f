"""Searches for objects, page by page."""

from collections.abc import Iterator
from urllib.parse import urlencode

from msgspec.structs import replace

from api.runtime.http.timestamps import iso_time
from metaraft.protocol.search import Filter
from trilith._client.http import HttpClient, decode
from trilith._client.listings import LIST_PAGE, select_objects
from trilith._client.names import Name
from trilith._client.paths import bucket_path
from trilith._protocol.schema import SearchPage


def search_objects(client: HttpClient, name: Name, wanted: Filter) -> Iterator[SearchPage]:
    """Yield the result pages of a search for the objects that a name selects and that match a filter.

    Raises Refused (PartialName) if the name matches only siblings.
    """
    if not name.selection.is_prefix and (first := next(select_objects(client, name), None)) and first.key == name.key:
        page = next(_search_prefix(client, name, wanted))  # the object itself is the first key below its name
        found = [entry for entry in page.objects if entry.key == name.key]
        yield replace(page, objects=found, denied=0 if found else min(page.denied, 1))
    yield from _search_prefix(client, Name(name.bucket, name.selection.folder), wanted)


def _search_prefix(client: HttpClient, name: Name, wanted: Filter) -> Iterator[SearchPage]:
    path, query = bucket_path(name.bucket) + "/search", _search_query(name, wanted)
    while True:  # fetch the pages by hand, because `iter_pages` would drop an empty pattern from the query
        yield (page := decode(client.call("GET", path, query=query), SearchPage))
        if page.cursor is None:
            return
        query["cursor"] = page.cursor


def _search_query(name: Name, wanted: Filter) -> dict[str, str]:
    given = {
        "limit": LIST_PAGE,
        "prefix": name.key or None,
        "match": wanted.match,
        "path": wanted.path,
        "larger": wanted.larger,
        "smaller": wanted.smaller,
        "created_before": None if wanted.before_ms is None else iso_time(wanted.before_ms),
        "created_after": None if wanted.after_ms is None else iso_time(wanted.after_ms),
        "type": wanted.content_type,
        "tags": urlencode(wanted.tags) or None,
        "meta": urlencode(wanted.metadata) or None,
    }
    return {parameter: str(value) for parameter, value in given.items() if value is not None}
