"""Applies a declaration file, so that the cluster matches it.

The whole file is first applied in a dry run (`DryRunMetadata`), so it passes the checks of the operations and of the
state machine before anything is committed. In the dry run, each group of fields is read before and after it is written.
Only the writes that made a difference are then repeated on the cluster, so a different spelling in the file, such as
`1024MiB` for `1GiB`, does not count as a change.
"""

import dataclasses
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

import msgspec
import trio
from msgspec.structs import replace

from api.core.operations.buckets import CACHE_S
from api.operator.declarations.buckets import BUCKETS
from api.operator.declarations.dry_run import DryRunMetadata
from api.operator.declarations.identities import GROUPS, POLICIES, ROLES, USERS
from api.operator.declarations.keys import KEYS
from api.operator.declarations.kinds import FieldGroup, Fields, ResourceKind, WriteFunction
from api.operator.declarations.schema import (
    SECRET_FIELDS,
    STORED,
    ApplyResult,
    Change,
    Declaration,
    Table,
    TextSource,
    raise_if_problems,
)
from api.operator.declarations.site import TargetCluster
from api.operator.declarations.targets import TARGETS
from cluster.errors import Refused, TrilithError, suppress_refused
from cluster.text import plural
from metaraft.protocol.iam.model import Entity
from metaraft.protocol.iam.queries import ListAccessKeys


class _TableEntry(NamedTuple):
    """One table of a declaration file, such as `[bucket.NAME]`."""

    kind: ResourceKind[Any]
    name: str
    table: Table

    def __str__(self) -> str:
        return f"{self.kind.name}.{self.name}"


async def apply_declaration_to_cluster(site: TargetCluster, declaration: Declaration, *, plan: bool) -> ApplyResult:
    """Apply a declaration to the cluster, and return the changes. With `plan`, only compute the changes.

    Raises Refused (InvalidDeclaration) before any change. After other errors, some changes may be applied.
    """
    planner = _DeclarationPlanner(dataclasses.replace(site, meta=DryRunMetadata(site.meta), warnings=[]))
    await planner.run(declaration)
    raise_if_problems(planner.problems)
    if plan:
        return planner.found
    for done, (write, entry) in enumerate(planner.steps):
        try:
            await write(site, entry.name, entry.table)
        except TrilithError as error:
            progress = (
                f"{done} of {plural(len(planner.steps), 'step')} were done; apply the file again to complete the rest"
            )
            raise type(error)(error.code, f"{entry}: {error.message}; {progress}") from error
    if any(change.field.startswith(("copies", "coded", "compress", "encrypt")) for change in planner.found.changes):
        await trio.sleep(CACHE_S)  # wait until cached bucket settings expire, as `Buckets.set_encryption` does
    return planner.found


class _DeclarationPlanner:
    """Applies a declaration in a dry run, and records the `steps` that change something and all `problems`."""

    def __init__(self, site: TargetCluster) -> None:
        self._site = site
        self._new: set[str] = set()
        self.steps: list[tuple[WriteFunction[Any], _TableEntry]] = []
        self._last_steps: list[tuple[WriteFunction[Any], _TableEntry]] = []
        self.problems: list[str] = []
        self.found = ApplyResult()

    async def run(self, declaration: Declaration) -> None:
        """Apply all tables of the declaration in the dry run.

        All resources are created before any is configured, because settings refer to other resources. Access keys come
        last, so that an application finds everything configured as soon as its key works.
        """

        def entries(*kinds: ResourceKind[Any]) -> list[_TableEntry]:
            return [_TableEntry(kind, *named) for kind in kinds for named in getattr(declaration, kind.name).items()]

        users = sorted(entries(USERS), key=lambda user: declaration.user[user.name].account != user.name)
        for stage in ([*users, *entries(POLICIES, GROUPS, ROLES, TARGETS, BUCKETS)], entries(KEYS)):
            for entry in [entry for entry in stage if await self._create_resource_if_missing(entry)]:
                for part in entry.kind.parts:
                    with self._collecting_problems(str(entry)):
                        await self._apply_field_group(entry, part)
                self.steps += self._last_steps
                self._last_steps.clear()
        self.found.warnings += dict.fromkeys(self._site.warnings)
        for name in declaration.user if not self.problems else ():
            keys = (await self._site.read(ListAccessKeys(Entity("user", "", name)))).keys
            self.found.undeclared += (f"key.{key.access_key}" for key in keys if key.access_key not in declaration.key)

    async def _create_resource_if_missing(self, entry: _TableEntry) -> bool:
        """Create the resource of a table unless it already exists. Return False if it could not be created."""
        kind, name, table = entry
        with self._collecting_problems(str(entry)):
            with suppress_refused(kind.missing):
                await kind.parts[0].read(self._site, name)
                return True
            _resolve_stored_values(table.given_fields(), {})
            await kind.create(self._site, name, table)
            self._new.add(str(entry))
            self.steps.append((kind.create, entry))
            self.found.changes.append(Change(kind.name, name))
            return True
        return False

    async def _apply_field_group(self, entry: _TableEntry, part: FieldGroup[Any]) -> None:
        kind, name, table = entry
        before = await part.read(self._site, name)
        given = _resolve_stored_values(
            {field: value for field, value in table.given_fields().items() if field in before}, before
        )
        after = before
        if differing := [field for field, value in given.items() if value != before[field]]:
            with self._collecting_problems(f"{entry}.{differing[0]}" if len(differing) == 1 else str(entry)):
                if part.write is None:
                    message = f"the {differing[0]} of a {kind.name} cannot be changed; it is {before[differing[0]]!r}"
                    raise Refused("InvalidArgument", message)
                wanted = replace(table, **(given if part.only_given else before | given))
                await part.write(self._site, name, wanted)
                if (after := await part.read(self._site, name)) != before:
                    self.steps.append((part.tighten or part.write, entry._replace(table=wanted)))
                    if part.tighten is not None:
                        self._last_steps.append((part.write, entry._replace(table=wanted)))
        if given and part.check is not None:
            await part.check(self._site, name, table)
        is_new = str(entry) in self._new
        for field, value in after.items():
            if value != before[field] or (is_new and field in given):
                values = (None, None) if field in SECRET_FIELDS else (None if is_new else before[field], value)
                self.found.changes.append(Change(kind.name, name, field, *msgspec.to_builtins(values)))
        if not is_new and part.write is not None and not (given and part.only_given):
            others = kind.without_defaults(self._site, name, after)
            self.found.undeclared += (f"{entry}.{field}" for field in others if field not in given)

    @contextmanager
    def _collecting_problems(self, location: str) -> Iterator[None]:
        try:
            yield
        except Refused as error:
            self.problems.append(f"{location}: {error.message}")


def _resolve_stored_values(given: Fields, current: Fields) -> Fields:
    """Return the given fields, with each `{ stored = true }` replaced by the field's current value.

    Raises Refused (InvalidArgument) if the cluster stores no such value, or if a field still refers to a file or
    variable.
    """
    for field, value in given.items():
        if isinstance(value, TextSource) and not (value == STORED and current.get(field)):
            remedy = (
                'specify it with { file = "PATH" } or { env = "NAME" }; `trilith export --secrets` writes such files'
            )
            raise Refused("InvalidArgument", f"this cluster has no stored {field} for this entry; {remedy}")
    return {field: current[field] if value == STORED else value for field, value in given.items()}
