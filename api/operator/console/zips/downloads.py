"""The two requests that download a zip file.

1. The page sends its selection to `POST /console/api/zip`. The answer says what the file would have, and which objects
   cannot be read. It has a ticket for the selection without those objects.
2. The page sends the ticket to `POST /console/zip` as a form, because browsers stream only a navigation to the disk.
   A form cannot have the header `x-console`. Instead the ticket proves that a page of the console asked for the file.

Each listing and each object is a request to the REST API with the session's key. If one fails during the download, the
connection is cut.
"""

import hmac
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing, contextmanager
from copy import replace
from dataclasses import dataclass
from functools import partial
from itertools import batched
from urllib.parse import quote, urlencode

import msgspec
import trio

from api.core.access.bearer import SESSION_HEADER
from api.core.operations.object_reads import opened
from api.operator.console.zips.names import Names
from api.operator.console.zips.writer import Entry, zipped
from api.protocols.rest.bodies import json_response, read_json, read_whole
from api.protocols.rest.schema import ErrorBody, ObjectEntry, ObjectPage
from api.runtime.http.messages import NO_BODY, Handler, Notes, ObjectNote, Request, Response, parse_query
from api.runtime.http.timestamps import parse_iso_ms
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.limits import MIB, Limits
from cluster.memory import memory_budget

SELECTION_BYTES_MAX = 4 * MIB
NAMES_BYTES_MAX = 16 * MIB
"""The names stay in memory until the end of the file, where its directory repeats them."""

UNREADABLE_MAX = 1000
_CHECKS_AT_ONCE = 16
_PASSED = ("authorization", "host", "user-agent", SESSION_HEADER)


class Selection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Objects of a bucket: the `keys` and all that begin with one of the `prefixes`, but `without` some. All are
    relative to `folder`, as the names in the file are."""

    bucket: str
    folder: str = ""
    keys: frozenset[str] = frozenset()
    prefixes: frozenset[str] = frozenset()
    without: frozenset[str] = frozenset()


class Unreadable(msgspec.Struct):
    """An object that the file would lack, and why."""

    key: str
    message: str


class Plan(msgspec.Struct):
    """What a zip file would have. `renamed` counts the objects whose keys are no safe names."""

    objects: int = 0
    bytes: int = 0
    renamed: int = 0
    unreadable: list[Unreadable] = []
    ticket: str = ""


@dataclass(frozen=True, slots=True)
class _Found:
    """An object, with its key relative to the folder and its name in the file."""

    key: str
    name: str
    listed: ObjectEntry


class Zips:
    """Plans and sends zip files. Requests must have the `authorization` of their session."""

    def __init__(self, rest_api: Handler, limits: Limits, deadline_s: float) -> None:
        self._reader = partial(_Reader, rest_api, memory_budget.zip_entries_max(limits), deadline_s)
        self._most = memory_budget.zips_max(limits)
        self._running = 0

    async def plan(self, request: Request) -> Response:
        """Check each object of a selection. Raises Refused (MalformedJSON, TooManyEntries, and as a listing)."""
        selection = await read_json(
            request, Selection, SELECTION_BYTES_MAX, what="a selection", limit="selection_bytes_max"
        )
        if selection is None:
            raise Refused("MalformedJSON", "the body must have a bucket, and keys or prefixes")
        reader, plan = self._reader(request, selection), Plan()

        async def check(found: _Found) -> None:
            response = await reader.object(found.key)  # its content is read only when its stream is opened
            if response.status == 200:
                plan.objects += 1
                plan.bytes += found.listed.size
                plan.renamed += found.name != found.key
            else:
                plan.unreadable.append(Unreadable(found.key, _error(response).message))

        with self._admitted():
            for batch in batched(await reader.find(), _CHECKS_AT_ONCE, strict=False):
                async with trio.open_nursery() as nursery:
                    for found in batch:
                        nursery.start_soon(check, found)
                if len(plan.unreadable) > UNREADABLE_MAX:
                    message = f"more than {UNREADABLE_MAX} objects cannot be read: {plan.unreadable[0].message}"
                    raise Refused("TooManyEntries", message)
        plan.unreadable.sort(key=lambda one: one.key)
        without = selection.without | {one.key for one in plan.unreadable}
        text = msgspec.json.encode(msgspec.structs.replace(selection, without=without)).decode()
        plan.ticket = f"{_proof(request, text)} {text}"
        return json_response(200, plan)

    async def download(self, request: Request) -> Response:
        """The file for the `ticket` of a form. Raises Refused (AccessDenied, EntityTooLarge)."""
        form = await read_whole(request, 4 * SELECTION_BYTES_MAX, limit="ticket_bytes_max")  # it is percent-encoded
        proof, _, text = parse_query(form).get("ticket", "").partition(" ")
        if not hmac.compare_digest(proof.encode(), _proof(request, text).encode()):
            raise Refused("AccessDenied", "only pages of the console may send this request")
        selection = msgspec.json.decode(text, type=Selection)
        reader = self._reader(request, selection)

        @trio.as_safe_channel
        async def stream() -> AsyncGenerator[bytes]:
            with self._admitted():
                entries = reader.entries(await reader.find())
                async with aclosing(entries), aclosing(zipped(entries)) as pieces:
                    async for piece in pieces:
                        yield piece

        disposition = f"attachment; filename*=UTF-8''{quote(_file_name(selection), safe='')}"
        return Response(200, (("content-type", "application/zip"), ("content-disposition", disposition)), stream=stream)

    @contextmanager
    def _admitted(self) -> Iterator[None]:
        if self._running >= self._most:
            message = f"{self._most} zip files are in progress; try again"
            raise Unavailable("SlowDown", message, limit={"zips_max": self._most})
        self._running += 1
        try:
            yield
        finally:
            self._running -= 1


@dataclass(frozen=True, slots=True)
class _Reader:
    """Reads a selection with the permissions of a request. Each call to the REST API has `deadline_s`."""

    rest_api: Handler
    entries_max: int
    deadline_s: float
    request: Request
    selection: Selection

    async def find(self) -> list[_Found]:
        """All objects of the selection. Raises Refused (TooManyEntries), and the errors of a listing."""
        if len(self.selection.keys) + len(self.selection.prefixes) > self.entries_max:  # each costs a listing
            raise self._too_many()
        names, found, names_bytes = Names(), dict[str, _Found](), 0
        async with aclosing(self._listed()) as objects:
            async for listed in objects:
                key = listed.key.removeprefix(self.selection.folder)
                if key in found or key in self.selection.without or not (key or listed.size):
                    continue  # the last is the empty object that stands for the folder itself
                found[key] = _Found(key, names.add(key, is_empty=not listed.size), listed)
                names_bytes += len(listed.key.encode())
                if names.count > self.entries_max or names_bytes > NAMES_BYTES_MAX:
                    raise self._too_many()
        return [*found.values()]

    def _too_many(self) -> Refused:
        most = f"{self.entries_max:,} files and folders, with {NAMES_BYTES_MAX // MIB} MiB of names"
        message = f"a zip file can have {most}; select fewer, or use an S3 client"
        return Refused("TooManyEntries", message, limit={"zip_entries_max": self.entries_max})

    async def _listed(self) -> AsyncGenerator[ObjectEntry]:
        folder = self.selection.folder
        for key in sorted(self.selection.keys):
            first = (await self._page(prefix=folder + key, limit="1")).objects
            if not first or first[0].key != folder + key:
                raise Refused("NoSuchKey", f"there is no {(folder + key)[:200]!r} any more")
            yield first[0]
        outer: str | None = None
        for prefix in sorted(self.selection.prefixes):
            if outer is not None and prefix.startswith(outer):
                continue
            outer = prefix
            cursor: str | None = ""
            while cursor is not None:
                page = await self._page(prefix=folder + prefix, **({"cursor": cursor} if cursor else {}))
                for listed in page.objects:
                    yield listed
                cursor = page.cursor

    async def entries(self, objects: Sequence[_Found]) -> AsyncGenerator[Entry]:
        """The objects as they are now, each with a note for the audit log. Raises the error of the first that fails."""
        notes = self.request.notes
        notes.action, notes.resource, notes.objects = "s3:GetObject", f"arn:aws:s3:::{self.selection.bucket}", []
        for found in objects:
            own = Notes()
            response = await self.object(found.key, own)
            notes.objects.append(ObjectNote(found.listed.key, "", response.error_code, str(own.decision or "")))
            if response.status != 200:
                raise _error(response)
            changed_s = (parse_iso_ms(found.listed.created) or 0) // 1000
            yield Entry(found.name, response.length or 0, changed_s, opened(response.stream or response.body))

    async def object(self, key: str, notes: Notes | None = None) -> Response:
        """The response to a GET of an object."""
        return await self._get(f"/{quote(self.selection.folder + key, safe='')}", "", notes or Notes())

    async def _page(self, **query: str) -> ObjectPage:
        response = await self._get("", urlencode(query), Notes())
        if response.status != 200:
            raise _error(response)
        return msgspec.json.decode(response.body, type=ObjectPage)

    async def _get(self, rest: str, query: str, notes: Notes) -> Response:
        request = replace(
            self.request,
            method="GET",
            path=f"/buckets/{quote(self.selection.bucket, safe='')}/objects{rest}".encode(),
            query=query.encode(),
            headers={name: value for name, value in self.request.headers.items() if name in _PASSED},
            body=NO_BODY,
            length=0,
            deadline=trio.current_time() + self.deadline_s,
            notes=notes,
        )
        return await self.rest_api(request)


def _error(response: Response) -> TrilithError:
    body = msgspec.json.decode(response.body, type=ErrorBody)
    return (Refused if response.status < 500 else Unavailable)(body.code, body.message)


def _proof(request: Request, selection: str) -> str:
    """Only the server can compute it, because scripts do not have the secret key of a session."""
    return hmac.new(request.headers["authorization"].encode(), f"zip {selection}".encode(), "sha256").hexdigest()


def _file_name(selection: Selection) -> str:
    """The zip is named after the only selected folder, or else after the folder or bucket around the selection."""
    only = next(iter(selection.prefixes)) if len(selection.prefixes) == 1 and not selection.keys else ""
    path = selection.folder + (only if only.endswith("/") else "")
    return f"{path.rstrip('/').rpartition('/')[2] or selection.bucket}.zip"
