"""Operator API routes that change storage classes. `GET /status` lists the classes and each disk's `disk_id`.

No administrative action covers these routes, so they need the root key.
"""

from typing import Annotated

import msgspec
from quart import Blueprint, ResponseReturnValue

from api.operator.users import begin_request, read_body
from api.runtime.openapi.operations import described
from cluster.config import CODING_PATTERN, Config
from cluster.errors import Refused
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.classes import AddClass, RemoveClass, SetClassDisks
from metaraft.protocol.model import COPIES_MAX, ErasureCoded, Replicated, Scheme
lazy from api.core.operations.dependents import check_no_rule_uses_class

type _DiskId = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{32}$", max_length=32)]


class NewClass(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request that adds a storage class. Without `disks`, the class shares the disks of STANDARD."""

    name: Annotated[str, msgspec.Meta(max_length=64)]
    copies: Annotated[int, msgspec.Meta(ge=2, le=COPIES_MAX)] | None = None
    coded: str | None = None
    disks: tuple[_DiskId, ...] = ()
    archive: bool = False


class ClassChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request that replaces the disks of a storage class."""

    disks: tuple[_DiskId, ...]


def classes_blueprint(meta: Metadata, config: Config) -> Blueprint:
    """Return the routes that add, change and remove storage classes."""
    blueprint = Blueprint("classes", __name__)

    @blueprint.post("/classes")
    @described(body=NewClass, status=201)
    async def add_class() -> ResponseReturnValue:
        """Add a storage class."""
        call, body = begin_request("trilith:AddClass"), await read_body(NewClass, config.limits)
        call.notes.resource = f"/classes/{body.name}"
        command = AddClass(
            body.name, _requested_scheme(body, config), tuple(map(bytes.fromhex, body.disks)), body.archive
        )
        await meta.commit(command, deadline=call.deadline)
        return "", 201

    @blueprint.put("/classes/<name:name>")
    @described(body=ClassChange, status=204)
    async def change_class(name: str) -> ResponseReturnValue:
        """Replace the disks of a storage class. Disks that are left out return to the class STANDARD."""
        call, body = begin_request("trilith:SetClassDisks"), await read_body(ClassChange, config.limits)
        await meta.commit(SetClassDisks(name, tuple(map(bytes.fromhex, body.disks))), deadline=call.deadline)
        return "", 204

    @blueprint.delete("/classes/<name:name>")
    @described(status=204)
    async def remove_class(name: str) -> ResponseReturnValue:
        """Remove a storage class that has no objects, and that no lifecycle rule uses."""
        call = begin_request("trilith:RemoveClass")
        await check_no_rule_uses_class(MetaCalls(meta, until=call.deadline), name)
        await meta.commit(RemoveClass(name), deadline=call.deadline)
        return "", 204

    return blueprint


def _requested_scheme(body: NewClass, config: Config) -> Scheme:
    if body.coded is None:
        return Replicated(body.copies or config.copies)
    if body.copies is not None:
        raise Refused(
            "InvalidArgument", "a storage class can have either a number of copies or erasure coding, not both"
        )
    if (match := CODING_PATTERN.fullmatch(body.coded)) is None or body.coded == "auto":
        raise Refused(
            "InvalidArgument", f"`coded` is {body.coded[:40]!r}; it must be an erasure coding scheme such as 4+2"
        )
    return ErasureCoded(int(match[1]), int(match[2]))
