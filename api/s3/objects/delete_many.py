"""DeleteObjects: deletes up to 1,000 keys or versions, each with its own outcome and its own authorization.

Deletes of one key run in the order of the request, those of different keys concurrently. A repeated entry is deleted
once. Source: S3 API reference, 'DeleteObjects'.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace

import trio

from api.access.authority import Authority
from api.access.authorizer import Authorizer
from api.http.conditions import parse_tags
from api.http.messages import Notes, ObjectNote, Response
from api.http.version_ids import parse_version
from api.operations.names import decode_key
from api.operations.objects import Objects
from api.operations.values import Deleted
from api.s3.formats.headers import parse_byte_count, parse_time_ms
from api.s3.protocol import xml
from api.s3.protocol.documents import read_document
from api.s3.protocol.errors import s3_code, s3_message
from api.s3.protocol.lookup import delete_version
from api.s3.protocol.request import S3Request
from api.s3.protocol.responses import xml_response
from cluster.errors import Refused, TrilithError
from metaraft.protocol.commands.objects import Condition
from metaraft.protocol.model import Which

KEYS_MAX = 1000
"""The most entries in one request (S3: DeleteObjects)."""

CONCURRENT_DELETES = 16
"""Concurrent deletes of one request (chosen): enough to fill a batch in the log, too few to delay other requests."""


@dataclass(frozen=True, slots=True)
class Entry:
    """One `Object` of the request, with the text of its elements."""

    key: str
    version_id: str | None = None
    etag: str | None = None
    last_modified: str | None = None
    size: str | None = None


type Outcome = Deleted | TrilithError


@dataclass(frozen=True, slots=True)
class DeleteObjectsHandler:
    """The handler of DeleteObjects."""

    objects: Objects
    authorizer: Authorizer

    async def post(self, request: S3Request) -> Response:
        entries, quiet = parse_delete(await read_document(request, "Delete", checked=True, most=xml.BODY_BYTES_MAX))
        outcomes: dict[Entry, Outcome] = {}
        by_key: dict[str, list[Entry]] = {}
        for entry in dict.fromkeys(entries):
            by_key.setdefault(entry.key, []).append(entry)
        noted = request.call.notes.objects = list[ObjectNote]()
        groups = iter(by_key.values())
        async with trio.open_nursery() as nursery:
            for _ in range(min(CONCURRENT_DELETES, len(by_key))):
                nursery.start_soon(self._work, request, groups, outcomes, noted)
        for outcome in outcomes.values():
            if isinstance(outcome, Refused) and outcome.code in ("NoSuchBucket", "Unauthorized"):
                raise outcome
        results = [result_element(entry, outcomes[entry], quiet=quiet) for entry in entries]
        return xml_response(xml.document("DeleteResult", results))

    async def _work(
        self, request: S3Request, groups: Iterator[list[Entry]], outcomes: dict[Entry, Outcome], noted: list[ObjectNote]
    ) -> None:
        for group in groups:
            for entry in group:
                # Each entry gets its own `Authority`. With a shared one, a change of the rules that refuses one entry
                # would refuse all.
                call = replace(request.call, authority=Authority(), notes=Notes())
                code = "OutcomeUnknown"  # the audit log gets this code if the delete is cancelled
                try:
                    outcomes[entry], code = await self._delete(replace(request, call=call), entry), ""
                except TrilithError as error:
                    outcomes[entry], code = error, s3_code(error)
                finally:
                    noted.append(ObjectNote(entry.key, entry.version_id or "", code, str(call.notes.decision or "")))
                request.call.authority.confirmed |= call.authority.confirmed

    async def _delete(self, request: S3Request, entry: Entry) -> Deleted:
        if not entry.key:
            raise Refused("UserKeyMustBeSpecified", "A key must not be empty.")
        key = decode_key(entry.key.encode())
        version = None if entry.version_id is None else _version(entry.version_id)
        condition = Condition(
            if_match=parse_tags(entry.etag, weak=False),
            if_made_ms=parse_time_ms("LastModifiedTime", entry.last_modified),
            if_size=parse_byte_count("Size", entry.size),
        )
        action = "s3:DeleteObject" if version is None else "s3:DeleteObjectVersion"
        await self.authorizer.require(action, request.bucket, key, request.call, request.context, version)
        return await delete_version(self.objects, request, key, condition, version)


def parse_delete(document: xml.Node) -> tuple[list[Entry], bool]:
    """The entries, and whether the response lists only errors. Raises Refused (MalformedXML)."""
    entries = [_entry(node) for node in document.all("Object")]
    if not 1 <= len(entries) <= KEYS_MAX:
        raise xml.malformed(f"it has {len(entries)} objects; 1 to {KEYS_MAX} are allowed")
    quiet = document.value("Quiet") or "false"
    if quiet.lower() not in ("true", "false"):
        raise xml.malformed(f"Quiet is true or false, not {quiet[:40]!r}")
    return entries, quiet.lower() == "true"


def _entry(node: xml.Node) -> Entry:
    """One `Object`. Unknown elements are refused: each may be a condition that is newer than this server."""
    xml.check_children(node, "Key", "VersionId", "ETag", "LastModifiedTime", "Size")
    key = xml.required_child(node, "Key").text
    return Entry(key, node.value("VersionId"), node.value("ETag"), node.value("LastModifiedTime"), node.value("Size"))


def _version(text: str) -> Which:
    """The version of an entry. An invalid or empty id must not delete the current version."""
    try:
        return parse_version(text)
    except Refused:
        raise Refused("NoSuchVersion", "The specified version does not exist.") from None


def result_element(entry: Entry, outcome: Outcome, *, quiet: bool) -> str:
    """The XML element for the outcome of one entry."""
    named = xml.element("Key", entry.key) + xml.optional("VersionId", entry.version_id)
    if isinstance(outcome, TrilithError):
        code, message = xml.element("Code", s3_code(outcome)), xml.element("Message", s3_message(outcome))
        return xml.group("Error", named, code, message)
    if quiet:
        return ""
    marker = ""
    if outcome.delete_marker:
        marker = xml.flag("DeleteMarker", True) + xml.optional("DeleteMarkerVersionId", outcome.version_id)
    return xml.group("Deleted", named, marker)
