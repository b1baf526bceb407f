"""Handles DeleteObjects, which deletes up to 1,000 keys or versions. Each entry is authorized separately and has its
own outcome.

Rules:
* Entries are committed in batches of `DELETIONS_MAX`. An entry that the batch command skips is committed separately.
* Deletes of one key take effect in the order of the request. A repeated entry is deleted once.
* Only a refusal is reported as the outcome of an entry. Any other error fails the entire request, because SDKs do not
  retry errors inside a 200 response. The retry gets the original outcomes of the entries that were already processed.

Source: S3 API reference, 'DeleteObjects'.
"""

import itertools
from collections.abc import Awaitable, Callable, Iterable, Sequence
from copy import replace
from dataclasses import dataclass

import msgspec
import trio

from api.core.access.authorization_state import AuthorizationState
from api.core.access.authorizer import Authorizer
from api.core.access.call import DEADLINE_EXTENSION_S_MAX, Call
from api.core.access.locks import may_bypass_governance
from api.core.access.preconditions import condition_needs_read_permission
from api.core.access.principal import access_denied_error
from api.core.operations.minio_keys import MinioKeys
from api.core.operations.names import decode_key
from api.core.operations.objects import Objects
from api.core.operations.values import DeleteResult
from api.protocols.s3.formats.headers import parse_byte_count, parse_time_ms
from api.protocols.s3.formats.locks import BYPASS, parse_boolean_header
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.documents import read_document
from api.protocols.s3.protocol.errors import error_code_for_logs, s3_error_code, s3_error_message
from api.protocols.s3.protocol.lookup import delete_version, translate_refused_delete
from api.protocols.s3.protocol.request import S3Request
from api.protocols.s3.protocol.responses import xml_response
from api.runtime.http.conditions import parse_entity_tags
from api.runtime.http.messages import ObjectOutcome, RequestLogFields, Response
from api.runtime.http.version_ids import parse_version, selector_version_id
from cluster.errors import Refused, TrilithError, Unavailable
from metaraft.protocol.commands.objects import DELETIONS_MAX, Condition, Deletion
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.model import VersionSelector

KEYS_MAX = 1000
"""The maximum number of entries in one DeleteObjects request, as in S3."""

CONCURRENT_DELETES = 16
"""The number of entries of one DeleteObjects request that are read or committed concurrently. It is low enough not to
delay other requests."""


@dataclass(frozen=True, slots=True)
class DeleteEntry:
    """One `Object` element of a DeleteObjects request, with the unparsed text of its children."""

    key: str
    version_id: str | None = None
    etag: str | None = None
    last_modified: str | None = None
    size: str | None = None


type DeleteOutcome = DeleteResult | Refused


@dataclass(frozen=True, slots=True)
class DeleteObjectsHandler:
    """The handler of DeleteObjects."""

    objects: Objects
    authorizer: Authorizer
    minio_keys: MinioKeys

    async def post(self, request: S3Request) -> Response:
        entries, quiet = parse_delete_request(
            await read_document(request, "Delete", checked=True, bytes_max=xml.BODY_BYTES_MAX)
        )
        if request.like_minio:
            keys = await self.minio_keys.resolve_all(request.bucket, [one.key for one in entries], request.call)
            entries = [
                replace(one, key=key, version_id=one.version_id or None) for one, key in zip(entries, keys, strict=True)
            ]
        deletions = BulkDeleter(self.objects, self.authorizer, request, self.minio_keys if request.like_minio else None)
        try:
            await deletions.run([*dict.fromkeys(entries)])
        finally:
            request.call.notes.objects = deletions.audit_records()
        if all(isinstance(one, Refused) and one.code == "Unauthorized" for one in deletions.outcomes.values()):
            raise access_denied_error(request.call.principal, "")
        # The DeleteObjects request needs no final authorization check: each of its entries was either refused under the
        # current access rules, or authorized again when its deletion was committed.
        request.call.authorization.confirmed = True
        results = [result_element(entry, deletions.outcomes[entry], quiet=quiet) for entry in entries]
        return xml_response(xml.document("DeleteResult", results))


class BulkDeleter:
    """Authorizes and deletes the objects that one bulk delete request lists, and collects their outcomes."""

    def __init__(
        self, objects: Objects, authorizer: Authorizer, request: S3Request, minio_keys: MinioKeys | None = None
    ) -> None:
        self.outcomes: dict[DeleteEntry, DeleteOutcome] = {}
        self._objects = objects
        self._authorizer = authorizer
        self._request = request
        self._minio_keys = minio_keys
        self._is_bypass_requested = parse_boolean_header(request.headers, BYPASS)
        self._until = trio.current_time() + DEADLINE_EXTENSION_S_MAX
        self._started_entries: dict[DeleteEntry, RequestLogFields] = {}
        self._failure: TrilithError | None = None

    async def run(self, entries: Sequence[DeleteEntry]) -> None:
        """Delete the entries, and record the result of each in `outcomes`.

        A refusal becomes the outcome of its entry. NoSuchBucket and all errors other than refusals are raised.
        """
        has_command = True
        try:
            for batch in itertools.batched(entries, DELETIONS_MAX, strict=False):
                has_command = has_command and await self._delete_in_one_command(batch)
                left = [entry for entry in batch if entry not in self.outcomes]
                await self._process_entry_groups(_group_dependent_entries(left), self._delete_entry_individually)
        except TrilithError as error:
            self._failure = error
            raise

    def audit_records(self) -> list[ObjectOutcome]:
        """Return an audit log record for each entry that was started. An entry without an outcome is logged as
        OutcomeUnknown, because it may have been deleted."""
        records = []
        for entry, notes in self._started_entries.items():
            outcome = self.outcomes.get(entry, self._failure if isinstance(self._failure, Refused) else None)
            code = (
                ""
                if isinstance(outcome, DeleteResult)
                else "OutcomeUnknown"
                if outcome is None
                else error_code_for_logs(outcome)
            )
            records.append(ObjectOutcome(entry.key, entry.version_id or "", code, str(notes.decision or "")))
        return records

    async def _delete_in_one_command(self, batch: Sequence[DeleteEntry]) -> bool:
        """Commit the authorized entries in one command. Returns False if the command is too large."""
        bucket, outcomes = self._request.bucket, None
        while outcomes is None:
            auth_state = AuthorizationState[Call]()
            allowed = await self._authorize_entries(batch, auth_state)
            if not allowed:
                return True
            checked = dict(auth_state.objects)
            for entry, deletion in allowed.items():
                if (name := ObjectName(bucket, deletion.key, deletion.which)) in checked:
                    allowed[entry] = msgspec.structs.replace(deletion, checks_access=True, access=checked[name])
            try:
                deletions = [allowed.get(entry) for entry in batch]
                outcomes = await self._objects.delete_many(
                    bucket, deletions, self._call_with_new_deadline(auth_state), batch
                )
            except Refused as error:
                if error.code != "CommandTooLarge":
                    raise
                return False
        for number, outcome in outcomes.items():
            entry = batch[number]
            self.outcomes[entry] = _to_s3_outcome(outcome, _parse_deletion(entry))
        return True

    async def _authorize_entries(
        self, batch: Sequence[DeleteEntry], auth_state: AuthorizationState[Call]
    ) -> dict[DeleteEntry, Deletion]:
        """Authorize each entry, and return the allowed deletions. Refusals are recorded in `outcomes`."""
        allowed: dict[DeleteEntry, Deletion] = {}

        async def authorize(entry: DeleteEntry) -> None:
            allowed[entry], _ = await self._authorize_entry(entry, auth_state)

        await self._process_entry_groups([[entry] for entry in batch if entry not in self.outcomes], authorize)
        return allowed

    async def _delete_entry_individually(self, entry: DeleteEntry) -> None:
        # Each entry of a DeleteObjects request gets its own `AuthorizationState`. If the entries shared one, a policy
        # change that denies one entry would deny all of them.
        deletion, call = await self._authorize_entry(entry, AuthorizationState())
        request = replace(self._request, call=call)
        self.outcomes[entry] = await delete_version(
            self._objects, request, deletion.key, deletion.condition, deletion.which, bypass=deletion.bypass
        )

    async def _authorize_entry(self, entry: DeleteEntry, auth_state: AuthorizationState[Call]) -> tuple[Deletion, Call]:
        request, call = self._request, self._call_with_new_deadline(auth_state)
        self._started_entries[entry] = call.notes
        deletion = _parse_deletion(entry)
        action = "s3:DeleteObject" if deletion.which is None else "s3:DeleteObjectVersion"
        # Policy conditions use the ETag of this DeleteObjects entry; the request's If-Match header has no effect.
        context = request.context.with_condition_keys({"s3:if-match": entry.etag or ()})
        await self._authorizer.require(action, request.bucket, deletion.key, call, context, deletion.which)
        if self._minio_keys:
            await self._minio_keys.require_safe_to_delete(request.bucket, deletion.key, call)
        name = ObjectName(request.bucket, deletion.key, deletion.which)
        if condition_needs_read_permission(action, deletion.condition):
            await self._authorizer.authorize_read(name, call, context)
        if self._is_bypass_requested and deletion.which is not None:
            deletion = msgspec.structs.replace(
                deletion, bypass=await may_bypass_governance(self._authorizer, name, call, context)
            )
        return deletion, call

    def _call_with_new_deadline(self, auth_state: AuthorizationState[Call]) -> Call:
        """Return a new `Call` with a fresh deadline for one entry or command. Raises Unavailable once the request has
        run for `DEADLINE_EXTENSION_S_MAX`."""
        if trio.current_time() >= self._until:
            message = (
                f"only {len(self.outcomes)} objects were processed within {DEADLINE_EXTENSION_S_MAX:g} s; "
                "send the delete request again"
            )
            raise Unavailable("Overloaded", message)
        return self._objects.with_new_deadline(
            replace(self._request.call, authorization=auth_state, notes=RequestLogFields())
        )

    async def _process_entry_groups(
        self, groups: Sequence[Sequence[DeleteEntry]], work: Callable[[DeleteEntry], Awaitable[None]]
    ) -> None:
        """Run `work` for every entry: sequentially within a group, and concurrently across groups.

        A refusal becomes the outcome of its entry. An error that fails the entire request is raised after the running
        tasks have finished.
        """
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


def _group_dependent_entries(entries: Iterable[DeleteEntry]) -> list[list[DeleteEntry]]:
    """Split the entries into groups that must each be processed in order. The entries of one key form a group, unless
    they all specify different versions."""
    by_key: dict[str, list[DeleteEntry]] = {}
    for entry in entries:
        by_key.setdefault(entry.key, []).append(entry)
    groups = []
    for group in by_key.values():
        independent = len({entry.version_id for entry in group} - {None}) == len(group)
        groups += [[entry] for entry in group] if independent else [group]
    return groups


def _parse_deletion(entry: DeleteEntry) -> Deletion:
    """Parse an entry into a `Deletion`. Raises Refused if its key, version id or condition is invalid."""
    if not entry.key:
        raise Refused("UserKeyMustBeSpecified", "A key must not be empty.")
    key = decode_key(entry.key.encode())
    version = None if entry.version_id is None else _parse_version_id(entry.version_id)
    condition = Condition(
        if_match=parse_entity_tags(entry.etag, weak=False),
        if_made_ms=parse_time_ms("LastModifiedTime", entry.last_modified),
        if_size=parse_byte_count("Size", entry.size),
    )
    return Deletion(key, condition, version)


def _to_s3_outcome(outcome: DeleteOutcome, deletion: Deletion) -> DeleteOutcome:
    """Convert the outcome of a batched deletion to the result that a single DeleteObject would report."""
    if isinstance(outcome, Refused):
        return translate_refused_delete(outcome, deletion.key, deletion.which)
    return outcome if deletion.which is None else replace(outcome, version_id=selector_version_id(deletion.which))


def parse_delete_request(document: xml.Node) -> tuple[list[DeleteEntry], bool]:
    """Parse a `Delete` document. Return its entries, and whether quiet mode (report only errors) is on.

    Raises Refused (MalformedXML) if it is invalid.
    """
    entries = [_parse_entry(node) for node in document.all("Object")]
    if not 1 <= len(entries) <= KEYS_MAX:
        raise xml.malformed_error(f"the request lists {len(entries)} objects; 1 to {KEYS_MAX} are allowed")
    quiet = document.value("Quiet") or "false"
    if quiet.lower() not in ("true", "false"):
        raise xml.malformed_error(f"Quiet must be true or false, not {quiet[:40]!r}")
    return entries, quiet.lower() == "true"


def _parse_entry(node: xml.Node) -> DeleteEntry:
    """Parse one `Object` element. Unknown children are refused, because they may be conditions that this release does
    not support."""
    xml.check_child_names(node, "Key", "VersionId", "ETag", "LastModifiedTime", "Size")
    key = xml.required_child(node, "Key").text
    return DeleteEntry(
        key, node.value("VersionId"), node.value("ETag"), node.value("LastModifiedTime"), node.value("Size")
    )


def _parse_version_id(text: str) -> VersionSelector:
    """Parse the version id of an entry. An invalid or empty id is refused, because it must not delete the current
    version."""
    try:
        return parse_version(text)
    except Refused:
        raise Refused("NoSuchVersion", "The specified version does not exist.") from None


def result_element(entry: DeleteEntry, outcome: DeleteOutcome, *, quiet: bool) -> str:
    """Return the `DeleteResult` or `Error` XML element for one entry. In quiet mode, a successful entry returns ''."""
    named = xml.element("Key", entry.key) + xml.optional_element("VersionId", entry.version_id)
    if isinstance(outcome, Refused):
        code, message = xml.element("Code", s3_error_code(outcome)), xml.element("Message", s3_error_message(outcome))
        return xml.group("Error", named, code, message)
    if quiet:
        return ""
    marker = ""
    if outcome.delete_marker:
        marker = xml.boolean_element("DeleteMarker", True) + xml.optional_element(
            "DeleteMarkerVersionId", outcome.version_id
        )
    return xml.group("Deleted", named, marker)
