"""DeleteObjects: deletes up to 1,000 keys or versions, each with its own outcome and its own authorization.

Rules:
* Entries are committed `DELETIONS_MAX` at a time. An entry that such a command has left out gets a commit of its own,
  and so does each entry below feature level 3.
* Deletes of one key take effect in the order of the request. A repeated entry is deleted once.
* Only a refusal is the outcome of an entry. Any other error fails the whole request, because SDKs do not retry the
  errors in a 200. Their retry gets the first outcomes of the entries that were done.

Source: S3 API reference, 'DeleteObjects'.
"""

import itertools
from collections.abc import Awaitable, Callable, Iterable, Sequence
from copy import replace
from dataclasses import dataclass

import msgspec
import trio

from api.core.access.authorization_state import Authority
from api.core.access.authorizer import Authorizer
from api.core.access.call import STEPS_S_MAX, Call
from api.core.access.locks import may_bypass
from api.core.access.preconditions import condition_needs_read
from api.core.access.principal import denied
from api.core.operations.names import decode_key
from api.core.operations.objects import Objects
from api.core.operations.values import Deleted
from api.protocols.s3.formats.headers import parse_byte_count, parse_time_ms
from api.protocols.s3.formats.locks import BYPASS, parse_flag
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.documents import read_document
from api.protocols.s3.protocol.errors import logged_code, s3_code, s3_message
from api.protocols.s3.protocol.lookup import delete_version, refused_delete
from api.protocols.s3.protocol.request import S3Request
from api.protocols.s3.protocol.responses import xml_response
from api.runtime.http.conditions import parse_tags
from api.runtime.http.messages import Notes, ObjectNote, Response
from api.runtime.http.version_ids import parse_version, which_id
from cluster.errors import Refused, TrilithError, Unavailable
from metaraft.protocol.commands.objects import DELETIONS_MAX, Condition, Deletion
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.model import Which

KEYS_MAX = 1000
"""The most entries in one request (S3: DeleteObjects)."""

CONCURRENT_DELETES = 16
"""Entries of one request that wait for a read or a commit of their own at once (too few to delay other
requests)."""


@dataclass(frozen=True, slots=True)
class Entry:
    """One `Object` of the request, with the text of its elements."""

    key: str
    version_id: str | None = None
    etag: str | None = None
    last_modified: str | None = None
    size: str | None = None


type Outcome = Deleted | Refused


@dataclass(frozen=True, slots=True)
class DeleteObjectsHandler:
    """The handler of DeleteObjects."""

    objects: Objects
    authorizer: Authorizer

    async def post(self, request: S3Request) -> Response:
        entries, quiet = parse_delete(await read_document(request, "Delete", checked=True, most=xml.BODY_BYTES_MAX))
        if request.like_minio:
            entries = [replace(one, key=one.key.lstrip("/"), version_id=one.version_id or None) for one in entries]
        deletions = Deletions(self.objects, self.authorizer, request)
        try:
            await deletions.run([*dict.fromkeys(entries)])
        finally:
            request.call.notes.objects = deletions.notes()
        if all(isinstance(one, Refused) and one.code == "Unauthorized" for one in deletions.outcomes.values()):
            raise denied(request.call.principal, "")
        request.call.authority.confirmed = True  # each entry was refused by fresh rules, or checked by its commit
        results = [result_element(entry, deletions.outcomes[entry], quiet=quiet) for entry in entries]
        return xml_response(xml.document("DeleteResult", results))


class Deletions:
    """The entries of one request on their way to an outcome."""

    def __init__(self, objects: Objects, authorizer: Authorizer, request: S3Request) -> None:
        self.outcomes: dict[Entry, Outcome] = {}
        self._objects = objects
        self._authorizer = authorizer
        self._request = request
        self._asks_bypass = parse_flag(request.headers, BYPASS)
        self._until = trio.current_time() + STEPS_S_MAX
        self._begun: dict[Entry, Notes] = {}
        self._failure: TrilithError | None = None

    async def run(self, entries: Sequence[Entry]) -> None:
        """Give each entry an outcome. Raises Refused (NoSuchBucket), and all errors but refusals."""
        has_command = True
        try:
            for batch in itertools.batched(entries, DELETIONS_MAX, strict=False):
                has_command = has_command and await self._delete_together(batch)
                left = [entry for entry in batch if entry not in self.outcomes]
                await self._each(_in_order(left), self._delete_alone)
        except TrilithError as error:
            self._failure = error
            raise

    def notes(self) -> list[ObjectNote]:
        """What the audit log says of each entry that was begun. One without an outcome may have been deleted."""
        noted = []
        for entry, notes in self._begun.items():
            outcome = self.outcomes.get(entry, self._failure if isinstance(self._failure, Refused) else None)
            code = "" if isinstance(outcome, Deleted) else "OutcomeUnknown" if outcome is None else logged_code(outcome)
            noted.append(ObjectNote(entry.key, entry.version_id or "", code, str(notes.decision or "")))
        return noted

    async def _delete_together(self, batch: Sequence[Entry]) -> bool:
        """Commit the authorized entries in one command. Returns False if the cluster cannot take that command."""
        bucket, outcomes = self._request.bucket, None
        while outcomes is None:
            authority = Authority[Call]()
            allowed = await self._authorize_all(batch, authority)
            if not allowed:
                return True
            checked = dict(authority.objects)
            for entry, deletion in allowed.items():
                if (name := ObjectName(bucket, deletion.key, deletion.which)) in checked:
                    allowed[entry] = msgspec.structs.replace(deletion, checks_access=True, access=checked[name])
            try:
                deletions = [allowed.get(entry) for entry in batch]
                outcomes = await self._objects.delete_many(bucket, deletions, self._step(authority), batch)
            except Refused as error:
                if error.code not in ("LevelTooLow", "CommandTooLarge"):
                    raise
                return False
        for number, outcome in outcomes.items():
            entry = batch[number]
            self.outcomes[entry] = _as_reported(outcome, _deletion(entry))
        return True

    async def _authorize_all(self, batch: Sequence[Entry], authority: Authority[Call]) -> dict[Entry, Deletion]:
        """The deletions that the caller may do. The other entries get their refusals."""
        allowed: dict[Entry, Deletion] = {}

        async def authorize(entry: Entry) -> None:
            allowed[entry], _ = await self._authorize(entry, authority)

        await self._each([[entry] for entry in batch if entry not in self.outcomes], authorize)
        return allowed

    async def _delete_alone(self, entry: Entry) -> None:
        # The entry has its own `Authority`. With a shared one, a change of the rules that refuses one entry would
        # refuse all.
        deletion, call = await self._authorize(entry, Authority())
        request = replace(self._request, call=call)
        self.outcomes[entry] = await delete_version(
            self._objects, request, deletion.key, deletion.condition, deletion.which, bypass=deletion.bypass
        )

    async def _authorize(self, entry: Entry, authority: Authority[Call]) -> tuple[Deletion, Call]:
        request, call = self._request, self._step(authority)
        self._begun[entry] = call.notes
        deletion = _deletion(entry)
        action = "s3:DeleteObject" if deletion.which is None else "s3:DeleteObjectVersion"
        context = request.context.with_facts({"s3:if-match": entry.etag or ()})  # the header has no effect here
        await self._authorizer.require(action, request.bucket, deletion.key, call, context, deletion.which)
        name = ObjectName(request.bucket, deletion.key, deletion.which)
        if condition_needs_read(action, deletion.condition):
            await self._authorizer.require_read(name, call, context)
        if self._asks_bypass and deletion.which is not None:
            deletion = msgspec.structs.replace(deletion, bypass=await may_bypass(self._authorizer, name, call, context))
        return deletion, call

    def _step(self, authority: Authority[Call]) -> Call:
        """The call for one entry or command, with a deadline of its own. Raises Unavailable after `STEPS_S_MAX`."""
        if trio.current_time() >= self._until:
            message = f"only {len(self.outcomes)} entries were done in {STEPS_S_MAX:g} s; send the request again"
            raise Unavailable("Overloaded", message)
        return self._objects.renewed(replace(self._request.call, authority=authority, notes=Notes()))

    async def _each(self, groups: Sequence[Sequence[Entry]], work: Callable[[Entry], Awaitable[None]]) -> None:
        """Work on the entries of each group in order, and on several groups at once. A refusal is the entry's outcome.
        An error of the whole request is raised when the work in progress has ended."""
        waiting, errors = iter(groups), list[TrilithError]()

        async def worker() -> None:
            for entry in itertools.chain.from_iterable(waiting):
                if errors:
                    return
                try:
                    await work(entry)
                except TrilithError as error:
                    if isinstance(error, Refused):
                        self.outcomes[entry] = error
                    if not isinstance(error, Refused) or error.code == "NoSuchBucket":
                        errors.append(error)

        async with trio.open_nursery() as nursery:
            for _ in range(min(CONCURRENT_DELETES, len(groups))):
                nursery.start_soon(worker)
        if errors:
            raise errors[0]


def _in_order(entries: Iterable[Entry]) -> list[list[Entry]]:
    """Groups of entries whose order matters: those of one key, unless each names another version."""
    by_key: dict[str, list[Entry]] = {}
    for entry in entries:
        by_key.setdefault(entry.key, []).append(entry)
    groups = []
    for group in by_key.values():
        independent = len({entry.version_id for entry in group} - {None}) == len(group)
        groups += [[entry] for entry in group] if independent else [group]
    return groups


def _deletion(entry: Entry) -> Deletion:
    """What an entry asks for. Raises Refused."""
    if not entry.key:
        raise Refused("UserKeyMustBeSpecified", "A key must not be empty.")
    key = decode_key(entry.key.encode())
    version = None if entry.version_id is None else _version(entry.version_id)
    condition = Condition(
        if_match=parse_tags(entry.etag, weak=False),
        if_made_ms=parse_time_ms("LastModifiedTime", entry.last_modified),
        if_size=parse_byte_count("Size", entry.size),
    )
    return Deletion(key, condition, version)


def _as_reported(outcome: Outcome, deletion: Deletion) -> Outcome:
    """The outcome of a deletion in a command, as a single delete reports it."""
    if isinstance(outcome, Refused):
        return refused_delete(outcome, deletion.key, deletion.which)
    return outcome if deletion.which is None else replace(outcome, version_id=which_id(deletion.which))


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
    if isinstance(outcome, Refused):
        code, message = xml.element("Code", s3_code(outcome)), xml.element("Message", s3_message(outcome))
        return xml.group("Error", named, code, message)
    if quiet:
        return ""
    marker = ""
    if outcome.delete_marker:
        marker = xml.flag("DeleteMarker", True) + xml.optional("DeleteMarkerVersionId", outcome.version_id)
    return xml.group("Deleted", named, marker)
