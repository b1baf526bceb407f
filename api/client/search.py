"""Searches for objects, page by page."""

from collections.abc import Iterator
from urllib.parse import urlencode

from api.client.http import Client, decode
from api.client.listings import LIST_PAGE, list_object_pages
from api.client.names import Name
from api.client.paths import bucket_path
from api.protocols.rest.schema import SearchPage
from api.runtime.http.timestamps import iso_time, parse_iso_ms
from cluster.errors import Refused
from metaraft.protocol.search import Filter, FilterMatcher


def search_objects(client: Client, name: Name, wanted: Filter) -> Iterator[SearchPage]:
    """Yield the result pages of a search for the objects under the prefix `name` that match a filter.

    If the server runs an older release, this function lists the remaining objects and filters them itself. A listing
    has neither tags nor metadata, so a filter on those then raises Refused (LevelTooLow).
    """
    path, query, last = bucket_path(name.bucket) + "/search", _search_query(name, wanted), ""
    try:
        while True:  # fetch the pages by hand, because `iter_pages` would drop an empty pattern from the query
            yield (page := decode(client.call("GET", path, query=query), SearchPage))
            if page.cursor is None:
                return
            query["cursor"], last = page.cursor, page.objects[-1].key if page.objects else last
    except Refused as error:
        if error.code not in ("NoSuchPath", "LevelTooLow"):
            raise
        if wanted.tags or wanted.metadata:
            raise Refused("LevelTooLow", "a search by tags or metadata needs a newer Trilith on all hosts") from None
        accepts = FilterMatcher(wanted).accepts_key_size_time_and_type
        for listed in list_object_pages(client, name):
            found = [
                one
                for one in listed.objects
                if one.key > last and accepts(one.key, one.size, parse_iso_ms(one.created) or 0, one.content_type or "")
            ]
            yield SearchPage(found, 0, listed.cursor)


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
