"""Downloads of zip files, which take two requests.

1. The page sends its selection to `POST /console/api/zip`. The response summarizes the zip file and lists the objects
   that cannot be read. It includes a signed ticket for the selection without those objects.
2. The page submits the ticket to `POST /console/zip` as a form, because browsers stream a response to disk only for a
   navigation. A form cannot set the `x-console` header, so the ticket proves that a page of the console requested the
   file.

Each listing and each object read is a request to the REST API with the session's credentials. If such a request fails
during the download, the connection is closed.
"""

import hmac
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence
from contextlib import aclosing, asynccontextmanager, contextmanager
from copy import replace
from dataclasses import dataclass
from functools import partial
from itertools import accumulate, batched
from urllib.parse import quote, urlencode

import msgspec
import trio

from api.core.access.bearer import SESSION_HEADER
from api.core.operations.object_reads import open_as_stream
from api.protocols.rest.bodies import json_response, read_json, read_small_body
from api.runtime.http.messages import NO_BODY, Handler, ObjectOutcome, Request, RequestLogFields, Response, parse_query
from api.runtime.http.timestamps import parse_iso_ms
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.limits import MIB, Limits
from cluster.memory import memory_budget
from trilith._protocol.schema import ErrorBody, ObjectEntry, ObjectPage
lazy from api.operator.console.zips.names import EntryNames
lazy from api.operator.console.zips.writer import Entry, stream_zip

SELECTION_BYTES_MAX = 4 * MIB
NAMES_BYTES_MAX = 16 * MIB
"""The limit on the total size of the keys in one zip file. The names stay in memory, because the central directory at
the end of the file repeats them."""

UNREADABLE_MAX = 1000
_CONCURRENT_CHECKS = 16
_FORWARDED_HEADERS = ("authorization", "host", "user-agent", SESSION_HEADER)


class Selection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The objects selected for a zip file: the `keys`, plus all keys that start with one of the `prefixes`, minus the
    keys in `without` and in the folders `without_prefixes`. All of them are relative to `folder`, like the names in the
    zip file."""

    bucket: str
    folder: str = ""
    keys: frozenset[str] = frozenset()
    prefixes: frozenset[str] = frozenset()
    without: frozenset[str] = frozenset()
    without_prefixes: frozenset[str] = frozenset()

    def excludes(self, key: str) -> bool:
        """Return whether a key, which is relative to `folder`, was taken out of the selection."""
        folders = accumulate(f"{name}/" for name in key.split("/")[:-1])
        return key in self.without or not self.without_prefixes.isdisjoint(folders)


class UnreadableObject(msgspec.Struct):
    """An object that is left out of the zip file because it cannot be read, with the error message."""

    key: str
    message: str


class ZipPlan(msgspec.Struct):
    """A summary of a zip file before it is downloaded. `renamed` counts the objects whose keys are not safe as file
    names."""

    objects: int = 0
    bytes: int = 0
    renamed: int = 0
    unreadable: list[UnreadableObject] = []
    ticket: str = ""


@dataclass(frozen=True, slots=True)
class _SelectedObject:
    """A selected object, with its key relative to the selected folder and its name in the zip file."""

    key: str
    name: str
    listed: ObjectEntry


class ZipDownloads:
    """Plans and streams zip files. Requests must carry the session's `authorization` header."""

    def __init__(self, rest_api: Handler, limits: Limits, deadline_s: float) -> None:
        self._reader = partial(_SelectionReader, rest_api, memory_budget.zip_entries_max(limits), deadline_s)
        self._most = memory_budget.zips_max(limits)
        self._running = 0

    async def plan_download(self, request: Request) -> Response:
        """Check that each selected object can be read, and return a `ZipPlan` with the ticket with which the zip file
        is then downloaded.

        Raises Refused: MalformedJSON for an invalid body, TooManyEntries if the selection is too large, or the error of
        a failed listing.
        """
        selection = await read_json(
            request, Selection, SELECTION_BYTES_MAX, what="a selection", limit="selection_bytes_max"
        )
        if selection is None:
            raise Refused("MalformedJSON", "the request body must have a bucket, and either keys or prefixes")
        reader, plan = self._reader(request, selection), ZipPlan()

        async def check(found: _SelectedObject) -> None:
            # This GET only checks that the object is readable. It reads no content, because the response stream is
            # never opened.
            response = await reader.get_object(found.key)
            if response.status == 200:
                plan.objects += 1
                plan.bytes += found.listed.size
                plan.renamed += found.name != found.key
            else:
                plan.unreadable.append(UnreadableObject(found.key, _error_from_response(response).message))

        with self._limit_concurrency():
            for batch in batched(await reader.find_objects(), _CONCURRENT_CHECKS, strict=False):
                async with trio.open_nursery() as nursery:
                    for found in batch:
                        nursery.start_soon(check, found)
                if len(plan.unreadable) > UNREADABLE_MAX:
                    message = f"more than {UNREADABLE_MAX} objects cannot be read: {plan.unreadable[0].message}"
                    raise Refused("TooManyEntries", message)
        plan.unreadable.sort(key=lambda one: one.key)
        without = selection.without | {one.key for one in plan.unreadable}
        text = msgspec.json.encode(msgspec.structs.replace(selection, without=without)).decode()
        plan.ticket = f"{_sign_download_ticket(request, text)} {text}"
        return json_response(200, plan)

    async def download(self, request: Request) -> Response:
        """Stream the zip file for the `ticket` field of a submitted form.

        Raises Refused (AccessDenied) if the ticket's signature is wrong, Refused (EntityTooLarge) if the form is too
        large, and the errors of `plan_download` if the selection has changed since.
        """
        # Allow four times the size of the selection of objects, because percent-encoding enlarges the download ticket
        # that contains it.
        form = await read_small_body(request, 4 * SELECTION_BYTES_MAX, limit="ticket_bytes_max")
        proof, _, text = parse_query(form).get("ticket", "").partition(" ")
        if not hmac.compare_digest(proof.encode(), _sign_download_ticket(request, text).encode()):
            raise Refused("AccessDenied", "only pages of the console may send this request")
        selection = msgspec.json.decode(text, type=Selection)
        reader = self._reader(request, selection)
        with self._limit_concurrency():
            objects = await reader.find_objects()

        @trio.as_safe_channel
        async def pieces_or_error() -> AsyncGenerator[bytes | TrilithError]:
            # An error is sent as a value. If it were raised, the receiver would first see the regular end of the
            # channel, and would finish the response as a success.
            try:
                with self._limit_concurrency():
                    entries = reader.zip_entries(objects)
                    async with aclosing(entries), aclosing(stream_zip(entries)) as pieces:
                        async for piece in pieces:
                            yield piece
            except TrilithError as error:
                yield error

        @asynccontextmanager
        async def stream() -> AsyncIterator[AsyncIterator[bytes]]:
            async with pieces_or_error() as received, aclosing(_raise_errors(received)) as pieces:
                yield pieces

        disposition = f"attachment; filename*=UTF-8''{quote(_file_name(selection), safe='')}"
        return Response(200, (("content-type", "application/zip"), ("content-disposition", disposition)), stream=stream)

    @contextmanager
    def _limit_concurrency(self) -> Iterator[None]:
        if self._running >= self._most:
            message = f"the limit of {self._most} concurrent zip downloads is reached; try again later"
            raise Unavailable("SlowDown", message, limit={"zips_max": self._most})
        self._running += 1
        try:
            yield
        finally:
            self._running -= 1


@dataclass(frozen=True, slots=True)
class _SelectionReader:
    """Reads the selected objects with the permissions of a request. Each call to the REST API has a timeout of
    `deadline_s`."""

    rest_api: Handler
    entries_max: int
    deadline_s: float
    request: Request
    selection: Selection

    async def find_objects(self) -> list[_SelectedObject]:
        """Return all selected objects.

        Raises Refused (TooManyEntries) if the selection is too large, or the error of a failed listing.
        """
        # Each key and each prefix needs a listing request.
        if len(self.selection.keys) + len(self.selection.prefixes) > self.entries_max:
            raise self._too_many_entries_error()
        names, found, names_bytes = EntryNames(), dict[str, _SelectedObject](), 0
        async with aclosing(self._list_selected_objects()) as objects:
            async for listed in objects:
                key = listed.key.removeprefix(self.selection.folder)
                if key in found or self.selection.excludes(key) or not (key or listed.size):
                    continue  # skips duplicates, exclusions and the folder's own empty marker object
                found[key] = _SelectedObject(key, names.add(key, is_empty=not listed.size), listed)
                names_bytes += len(listed.key.encode())
                if names.count > self.entries_max or names_bytes > NAMES_BYTES_MAX:
                    raise self._too_many_entries_error()
        return [*found.values()]

    def _too_many_entries_error(self) -> Refused:
        most = f"{self.entries_max:,} files and folders, whose names total at most {NAMES_BYTES_MAX // MIB} MiB"
        message = f"a zip file can contain up to {most}; select fewer objects, or use an S3 client"
        return Refused("TooManyEntries", message, limit={"zip_entries_max": self.entries_max})

    async def _list_selected_objects(self) -> AsyncGenerator[ObjectEntry]:
        folder = self.selection.folder
        for key in sorted(self.selection.keys):
            first = (await self._list_page(prefix=folder + key, limit="1")).objects
            if not first or first[0].key != folder + key:
                raise Refused("NoSuchKey", f"the selected object {(folder + key)[:200]!r} does not exist")
            yield first[0]
        outer: str | None = None
        for prefix in sorted(self.selection.prefixes):
            if outer is not None and prefix.startswith(outer):
                continue
            outer = prefix
            cursor: str | None = ""
            while cursor is not None:
                page = await self._list_page(prefix=folder + prefix, **({"cursor": cursor} if cursor else {}))
                for listed in page.objects:
                    yield listed
                cursor = page.cursor

    async def zip_entries(self, objects: Sequence[_SelectedObject]) -> AsyncGenerator[Entry]:
        """Yield a zip entry with the current content of each object, and record each read for the audit log. Raises the
        error of the first object that cannot be read."""
        notes = self.request.notes
        notes.action, notes.resource, notes.objects = "s3:GetObject", f"arn:aws:s3:::{self.selection.bucket}", []
        for found in objects:
            own = RequestLogFields()
            response = await self.get_object(found.key, own)
            notes.objects.append(ObjectOutcome(found.listed.key, "", response.error_code, str(own.decision or "")))
            if response.status != 200:
                raise _error_from_response(response)
            changed_s = (parse_iso_ms(found.listed.created) or 0) // 1000
            yield Entry(found.name, response.length or 0, changed_s, open_as_stream(response.stream or response.body))

    async def get_object(self, key: str, notes: RequestLogFields | None = None) -> Response:
        """Send a GET request for an object to the REST API, and return the response."""
        return await self._get_from_rest_api(
            f"/{quote(self.selection.folder + key, safe='')}", "", notes or RequestLogFields()
        )

    async def _list_page(self, **query: str) -> ObjectPage:
        response = await self._get_from_rest_api("", urlencode(query), RequestLogFields())
        if response.status != 200:
            raise _error_from_response(response)
        return msgspec.json.decode(response.body, type=ObjectPage)

    async def _get_from_rest_api(self, rest: str, query: str, notes: RequestLogFields) -> Response:
        request = replace(
            self.request,
            method="GET",
            path=f"/buckets/{quote(self.selection.bucket, safe='')}/objects{rest}".encode(),
            query=query.encode(),
            headers={name: value for name, value in self.request.headers.items() if name in _FORWARDED_HEADERS},
            body=NO_BODY,
            length=0,
            deadline=trio.current_time() + self.deadline_s,
            notes=notes,
        )
        return await self.rest_api(request)


async def _raise_errors(received: AsyncIterator[bytes | TrilithError]) -> AsyncGenerator[bytes]:
    async for piece in received:
        if isinstance(piece, TrilithError):
            raise piece
        yield piece


def _error_from_response(response: Response) -> TrilithError:
    body = msgspec.json.decode(response.body, type=ErrorBody)
    return (Refused if response.status < 500 else Unavailable)(body.code, body.message)


def _sign_download_ticket(request: Request, selection: str) -> str:
    """Return the HMAC that signs the ticket that authorizes a zip download. Only the server can compute it, because
    scripts in the browser do not have the session's secret key."""
    return hmac.new(request.headers["authorization"].encode(), f"zip {selection}".encode(), "sha256").hexdigest()


def _file_name(selection: Selection) -> str:
    """Return the name of the zip file. The file is named after the selected folder if only one is selected, and
    otherwise after the folder or bucket that contains the selection."""
    only = next(iter(selection.prefixes)) if len(selection.prefixes) == 1 and not selection.keys else ""
    path = selection.folder + (only if only.endswith("/") else "")
    return f"{path.rstrip('/').rpartition('/')[2] or selection.bucket}.zip"
