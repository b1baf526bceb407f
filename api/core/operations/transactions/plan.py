"""Turns the steps of a transaction into commands, and stores the contents that those commands reference."""

from collections.abc import Awaitable, Callable, Set
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from functools import partial

import trio

from api.core.access.call import Call
from api.core.data.writer import StoredBody
from api.core.encryption.choice import EncryptionChoice, resolve_encryption
from api.core.kms.object_keys import NewObjectKey
from api.core.operations.copies import copy_may_share_source_chunks
from api.core.operations.object_reads import check_not_archived, open_as_stream
from api.core.operations.operations import Operations
from api.core.operations.put_command import build_put_command, store_object_body
from api.core.operations.transactions.permissions import StepAuthorizer
from api.core.operations.transactions.sources import PredictedSource, SourceTracker
from api.core.operations.transactions.steps import (
    Check,
    Complete,
    Copy,
    Delete,
    Put,
    Rename,
    Step,
    Tag,
    attribute_errors_to_step,
)
from api.core.operations.values import NewObject, UnlockedVersion
from api.runtime.http.digests import ExpectedDigests
from api.runtime.http.ranges import Span
from cluster.errors import Refused, TrilithError
from metaraft.protocol.commands.objects import CopyObject, DeleteObject, SetTags
from metaraft.protocol.commands.transactions import CheckObject, Operation, RenameObject, Transact

CONCURRENT_STORES = 8
"""The maximum number of object bodies that one transaction stores concurrently. The limit is small so that other
requests need not wait."""


@dataclass(slots=True)
class TransactionPlan:
    """The plan of one attempt at a transaction. The stored object bodies can be committed while `stack` is open.

    `unshared` has the step numbers of the copies that must not share the chunks of their sources.
    """

    operations: Operations
    step_authorizer: StepAuthorizer
    sources: SourceTracker
    stack: AsyncExitStack
    unshared: Set[int]
    stored: dict[int, StoredBody] = field(default_factory=dict)
    _builders: dict[int, Callable[[], Operation]] = field(default_factory=dict)
    _stores: dict[int, Callable[[], Awaitable[None]]] = field(default_factory=dict)
    _copies: dict[int, CheckObject] = field(default_factory=dict)

    async def add(self, number: int, step: Step, call: Call) -> None:
        """Add the next step to the plan. `StepAuthorizer.authorize` must already have authorized the step. Raises the
        errors of the step's operation."""
        command = await self._plan_step(number, step, call)
        if command is not None:
            self._builders[number] = lambda: command

    async def store(self) -> None:
        """Store the object bodies of all steps, and check that the disks have the bodies that steps share with their
        sources. Raises the errors of `Writer.store` and `require_readable`, annotated with the number of the step."""
        waiting, errors = iter(self._stores.items()), list[TrilithError]()

        async def work() -> None:
            try:
                for number, store in waiting:
                    with attribute_errors_to_step(number):
                        await store()
            except TrilithError as error:
                errors.append(error)
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for _ in range(min(CONCURRENT_STORES, len(self._stores))):
                nursery.start_soon(work)
        if errors:
            raise errors[0]

    def build_command(self, request: str) -> Transact:
        """Build the command for the entire transaction, with the chunk acknowledgements that have arrived so far."""
        return Transact(tuple(self._builders[number]() for number in sorted(self._builders)), self._copies, request)

    async def _plan_step(self, number: int, step: Step, call: Call) -> Operation | None:
        """Return the command for one step, or None if the step has a body to store; `_store_body` then provides the
        command."""
        name, condition = step.name, step.condition
        match step:
            case Put(new=new, content=content):
                choice = await self._resolve_encryption(name.bucket, new.encryption, call)
                await self._plan_write(number, step, replace(new, encryption=choice), content, call)
                return None
            case Complete(upload_id=upload_id, parts=parts, size=size):
                self.sources.record_upload_completed(name)
                return await self.operations.uploads.build_completion_command(
                    name, upload_id, parts, size, condition, call
                )
            case Copy():
                return await self._plan_copy(number, step, await self._find_source(step, call), call)
            case Rename():
                return await self._plan_rename(number, step, await self._find_source(step, call), call)
            case Delete():
                bypass = step.bypass and await self.step_authorizer.may_bypass_governance_retention(name, call)
                self.sources.record_object_deleted(name)
                return DeleteObject(name.bucket, name.key, condition, name.which, call.principal.name, bypass)
            case Tag(tags=tags):
                self.sources.require_unambiguous_version(name)
                self.sources.record_object_tagged(name, tags)
                return SetTags(name.bucket, name.key, tags, name.which, condition)
            case Check():
                self.sources.require_unambiguous_version(name)
                return CheckObject(name.bucket, name.key, condition, name.which)

    async def _resolve_encryption(
        self, bucket: str, requested: EncryptionChoice | None, call: Call
    ) -> EncryptionChoice | None:
        return resolve_encryption(requested, await self.operations.buckets.find_for_write(bucket, call, requested))

    async def _find_source(self, step: Copy | Rename, call: Call) -> PredictedSource:
        try:
            source = await self.sources.find(step.source, call)
        except Refused as error:
            await self.step_authorizer.hide_missing_source_if_unlistable(error, step.source, call)
            raise
        await self.step_authorizer.authorize_source(step, source.properties, call)
        return source

    async def _plan_rename(self, number: int, step: Rename, source: PredictedSource, call: Call) -> RenameObject:
        bucket, old, new = step.name.bucket, step.source.key, step.name.key
        await self.operations.keys.authorize_rename(source.properties.encryption, (bucket, old), (bucket, new), call)
        if "*" not in (step.condition.if_none_match or ()):  # a rename to an unused name cannot replace a good object
            self._stores[number] = partial(self._require_readable, source, call)
        self.sources.record_object_deleted(step.source)
        self.sources.record_object_written(step.name, source.properties, source.content)
        owner = call.principal.name
        return RenameObject(bucket, old, new, step.source_condition, step.condition, source.revision, owner)

    async def _plan_copy(self, number: int, step: Copy, source: PredictedSource, call: Call) -> CopyObject | None:
        """Return a copy command that shares the chunks of the source, or None if the copy has to store its bytes
        again."""
        name, old, changes = step.name, step.source, step.new.description
        kept = source.properties.description
        described = replace(changes.metadata or kept, tags=kept.tags if changes.tags is None else changes.tags)
        choice = await self._resolve_encryption(name.bucket, step.new.encryption, call)
        new = NewObject(described, encryption=choice, storage_class=step.new.storage_class)
        content = await self._open_source_content(source, call)
        shares, encryption = choice is None and source.properties.encryption is None, None
        if choice is not None and source.revision is not None and isinstance(content, UnlockedVersion):
            shares = copy_may_share_source_chunks(content.found.version, None, choice, None)
            if shares:
                encryption = await self.operations.keys.encryption_for_shared_copy(
                    content.found.version, content.key, choice, (name.bucket, name.key), call
                )
        if not shares or number in self.unshared:
            check = CheckObject(old.bucket, old.key, step.source_condition, old.which, source.revision, kept.tags)
            self._copies[number] = check
            await self._plan_write(number, step, new, content, call)
            return None
        self._stores[number] = partial(self._require_readable, source, call)
        self.sources.record_object_written(name, new, source.content)
        metadata = described.content_type, described.headers, described.user_metadata
        return CopyObject(
            source_bucket=old.bucket,
            source_key=old.key,
            bucket=name.bucket,
            key=name.key,
            owner=call.new_object_owner_in_bucket(name.bucket),
            source_condition=step.source_condition,
            condition=step.condition,
            replace=None if changes.metadata is None else metadata,
            source_which=old.which,
            source_revision=source.revision,
            replace_tags=changes.tags,
            encryption=encryption,
            storage_class=new.storage_class,
        )

    async def _require_readable(self, source: PredictedSource, call: Call) -> None:
        if not isinstance(source.content, bytes):
            await self.operations.objects.require_readable(
                source.content, self.operations.commits.with_new_deadline(call)
            )

    async def _open_source_content(self, source: PredictedSource, call: Call) -> UnlockedVersion | bytes:
        if isinstance(found := source.content, bytes):
            return found
        check_not_archived(found, found.key)
        return await self.operations.objects.decrypt_object_key(found, found.key, None, call)

    async def _plan_write(
        self, number: int, step: Step, new: NewObject, content: UnlockedVersion | bytes, call: Call
    ) -> None:
        """Add a body to the plan, to be stored later as a new object."""
        name = step.name
        key = None
        if new.encryption is not None:
            key = await self.operations.keys.create_key(new.encryption, (name.bucket, name.key), call)
        self.sources.record_object_written(name, new, content if isinstance(content, bytes) else content.found)
        self._stores[number] = partial(self._store_body, number, step, new, key, content, call)

    async def _store_body(
        self,
        number: int,
        step: Step,
        new: NewObject,
        key: NewObjectKey | None,
        content: UnlockedVersion | bytes,
        call: Call,
    ) -> None:
        operations, expected = self.operations, ExpectedDigests()
        call = operations.commits.with_new_deadline(call)  # storing the earlier bodies may have taken a long time
        row = await operations.buckets.find_for_write(step.name.bucket, call)
        if isinstance(content, bytes):
            size, body = len(content), open_as_stream(content)
        else:
            version = content.found.version
            size, expected = version.size, ExpectedDigests(algorithms=(*version.checksums,) or ("CRC64NVME",))
            body = open_as_stream(operations.objects.open_content(content.found, Span(0, size), call, content.key))
        async with body as pieces:
            context = await store_object_body(operations.writer, pieces, size, expected, row, new, key, call)
            stored = self.stored[number] = await self.stack.enter_async_context(context)
        self._builders[number] = partial(build_put_command, row, step.name.key, new, stored, key, step.condition, call)
