"""Turns the steps of a transaction into commands, and stores the contents that those commands reference."""

from collections.abc import Awaitable, Callable, Set
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from functools import partial

import trio

from api.core.access.call import Call
from api.core.data.writer import Stored
from api.core.encryption.choice import Choice, chosen
from api.core.kms.object_keys import NewKey
from api.core.operations.copies import may_share
from api.core.operations.object_reads import opened, refuse_archived
from api.core.operations.operations import Operations
from api.core.operations.put_command import put_command, storing
from api.core.operations.transactions.permissions import Rights
from api.core.operations.transactions.sources import Predicted, Sources
from api.core.operations.transactions.steps import Check, Complete, Copy, Delete, Put, Rename, Step, Tag, numbered
from api.core.operations.values import NewObject, Unlocked
from api.runtime.http.digests import ExpectedDigests
from api.runtime.http.ranges import Span
from cluster.errors import Refused, TrilithError
from metaraft.protocol.commands.objects import CopyObject, DeleteObject, SetTags
from metaraft.protocol.commands.transactions import CheckObject, Operation, RenameObject, Transact

CONCURRENT_STORES = 8
"""The maximum number of object bodies that one transaction stores concurrently. It is small so that other requests need
not wait."""


@dataclass(slots=True)
class Plan:
    """The plan of one attempt at a transaction. The stored object bodies can be committed while `stack` is open.

    `unshared` has the step numbers of the copies that must not share the chunks of their sources.
    """

    operations: Operations
    rights: Rights
    sources: Sources
    stack: AsyncExitStack
    unshared: Set[int]
    stored: dict[int, Stored] = field(default_factory=dict)
    _builders: dict[int, Callable[[], Operation]] = field(default_factory=dict)
    _stores: dict[int, Callable[[], Awaitable[None]]] = field(default_factory=dict)
    _copies: dict[int, CheckObject] = field(default_factory=dict)

    async def add(self, number: int, step: Step, call: Call) -> None:
        """Add the next step to the plan. `Rights.require` must already have authorized the step. Raises the errors of
        the step's operation."""
        command = await self._command(number, step, call)
        if command is not None:
            self._builders[number] = lambda: command

    async def store(self) -> None:
        """Store the object bodies of all steps. Raises the errors of `Writer.store`, annotated with the number of the
        step."""
        waiting, errors = iter(self._stores.items()), list[TrilithError]()

        async def work() -> None:
            try:
                for number, store in waiting:
                    with numbered(number):
                        await store()
            except TrilithError as error:
                errors.append(error)
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for _ in range(min(CONCURRENT_STORES, len(self._stores))):
                nursery.start_soon(work)
        if errors:
            raise errors[0]

    def command(self, request: str) -> Transact:
        """Build the command for the entire transaction, with the chunk acknowledgements that have arrived so far."""
        return Transact(tuple(self._builders[number]() for number in sorted(self._builders)), self._copies, request)

    async def _command(self, number: int, step: Step, call: Call) -> Operation | None:
        """Return the command for one step, or None if the step has a body to store; `_store` then provides the
        command."""
        name, condition = step.name, step.condition
        match step:
            case Put(new=new, content=content):
                choice = await self._choice(name.bucket, new.encryption, call)
                await self._write(number, step, replace(new, encryption=choice), content, call)
                return None
            case Complete(upload_id=upload_id, parts=parts):
                self.sources.note_completed(name)
                return await self.operations.uploads.completion(name, upload_id, parts, condition, call)
            case Copy():
                return await self._copy(number, step, await self._source(step, call), call)
            case Rename():
                return await self._rename(step, await self._source(step, call), call)
            case Delete():
                bypass = step.bypass and await self.rights.may_bypass(name, call)
                self.sources.note_deleted(name)
                return DeleteObject(name.bucket, name.key, condition, name.which, call.principal.name, bypass)
            case Tag(tags=tags):
                self.sources.require_unambiguous(name)
                self.sources.note_tagged(name, tags)
                return SetTags(name.bucket, name.key, tags, name.which, condition)
            case Check():
                self.sources.require_unambiguous(name)
                return CheckObject(name.bucket, name.key, condition, name.which)

    async def _choice(self, bucket: str, asked: Choice | None, call: Call) -> Choice | None:
        return chosen(asked, await self.operations.buckets.for_writing(bucket, call, asked))

    async def _source(self, step: Copy | Rename, call: Call) -> Predicted:
        try:
            source = await self.sources.find(step.source, call)
        except Refused as error:
            await self.rights.hide_missing(error, step.source, call)
            raise
        await self.rights.require_source(step, source.properties, call)
        return source

    async def _rename(self, step: Rename, source: Predicted, call: Call) -> RenameObject:
        bucket, old, new = step.name.bucket, step.source.key, step.name.key
        await self.operations.keys.allow_rename(source.properties.encryption, (bucket, old), (bucket, new), call)
        self.sources.note_deleted(step.source)
        self.sources.note_written(step.name, source.properties, source.content)
        owner = call.principal.name
        return RenameObject(bucket, old, new, step.source_condition, step.condition, source.revision, owner)

    async def _copy(self, number: int, step: Copy, source: Predicted, call: Call) -> CopyObject | None:
        """Return a copy command that shares the chunks of the source, or None if the copy has to store its bytes
        again."""
        name, old, changes = step.name, step.source, step.new.description
        kept = source.properties.description
        described = replace(changes.metadata or kept, tags=kept.tags if changes.tags is None else changes.tags)
        choice = await self._choice(name.bucket, step.new.encryption, call)
        new = NewObject(described, encryption=choice, storage_class=step.new.storage_class)
        content = await self._unlock(source, call)
        shares, encryption = choice is None and source.properties.encryption is None, None
        if choice is not None and source.revision is not None and isinstance(content, Unlocked):
            shares = may_share(content.found.version, None, choice, None)
            if shares:
                encryption = await self.operations.keys.shared(
                    content.found.version, content.key, choice, (name.bucket, name.key), call
                )
        if not shares or number in self.unshared:
            check = CheckObject(old.bucket, old.key, step.source_condition, old.which, source.revision, kept.tags)
            self._copies[number] = check
            await self._write(number, step, new, content, call)
            return None
        self.sources.note_written(name, new, source.content)
        metadata = described.content_type, described.headers, described.user_metadata
        return CopyObject(
            source_bucket=old.bucket,
            source_key=old.key,
            bucket=name.bucket,
            key=name.key,
            owner=call.owner_in(name.bucket),
            source_condition=step.source_condition,
            condition=step.condition,
            replace=None if changes.metadata is None else metadata,
            source_which=old.which,
            source_revision=source.revision,
            replace_tags=changes.tags,
            encryption=encryption,
            storage_class=new.storage_class,
        )

    async def _unlock(self, source: Predicted, call: Call) -> Unlocked | bytes:
        if isinstance(found := source.content, bytes):
            return found
        refuse_archived(found, found.key)
        return await self.operations.objects.unlock(found, found.key, None, call)

    async def _write(self, number: int, step: Step, new: NewObject, content: Unlocked | bytes, call: Call) -> None:
        """Add a body to the plan, to be stored later as a new object."""
        name = step.name
        key = None
        if new.encryption is not None:
            key = await self.operations.keys.new(new.encryption, (name.bucket, name.key), call)
        self.sources.note_written(name, new, content if isinstance(content, bytes) else content.found)
        self._stores[number] = partial(self._store, number, step, new, key, content, call)

    async def _store(
        self, number: int, step: Step, new: NewObject, key: NewKey | None, content: Unlocked | bytes, call: Call
    ) -> None:
        operations, expected = self.operations, ExpectedDigests()
        call = operations.commits.renewed(call)  # storing the earlier bodies may have taken a long time
        row = await operations.buckets.for_writing(step.name.bucket, call)
        if isinstance(content, bytes):
            size, body = len(content), opened(content)
        else:
            version = content.found.version
            size, expected = version.size, ExpectedDigests(algorithms=(*version.checksums,) or ("CRC64NVME",))
            body = opened(operations.objects.content(content.found, Span(0, size), call, content.key))
        async with body as pieces:
            context = await storing(operations.writer, pieces, size, expected, row, new, key, call)
            stored = self.stored[number] = await self.stack.enter_async_context(context)
        self._builders[number] = partial(put_command, row, step.name.key, new, stored, key, step.condition, call)
