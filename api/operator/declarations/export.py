"""Reads the file that describes a cluster."""

from typing import Any

from api.operator.declarations.buckets import BUCKETS
from api.operator.declarations.identities import GROUPS, POLICIES, ROLES, USERS
from api.operator.declarations.keys import KEYS
from api.operator.declarations.kinds import Fields, Kind
from api.operator.declarations.schema import SECRETS, STORED, Declaration, Exported
from api.operator.declarations.site import Site
from api.operator.declarations.targets import TARGETS
from cluster.errors import suppress_refused
from metaraft.protocol.named_keys import DEFAULT_KEY

KINDS: tuple[Kind[Any], ...] = (BUCKETS, USERS, KEYS, GROUPS, ROLES, POLICIES, TARGETS)


async def export(site: Site, *, with_secrets: bool = False) -> Exported:
    """Everything that a file can declare, without the default values. Raises Refused (LevelTooLow), Unavailable."""
    await site.meta.require_level(4, "`trilith export`")
    tables: dict[str, Fields] = {kind.name: {} for kind in KINDS}
    for kind in KINDS:
        for name in await kind.names(site):
            with suppress_refused(kind.missing):  # it was removed meanwhile
                fields: Fields = {}
                for part in kind.parts:
                    fields |= kind.without_defaults(site, name, await part.read(site, name))
                hidden = {} if with_secrets else dict.fromkeys(fields.keys() & SECRETS, STORED)
                tables[kind.name][name] = kind.table(**fields | hidden)
    declaration = Declaration(**tables)
    return Exported(declaration, site.warnings + _prerequisites(declaration))


def _prerequisites(declaration: Declaration) -> list[str]:
    """What the file names and cannot declare, because it depends on the disks or the key service of a site."""
    buckets = declaration.bucket.values()
    rules = [rule for bucket in buckets for rule in bucket.lifecycle or ()]
    keys = {bucket.encrypt for bucket in buckets if isinstance(bucket.encrypt, str)} - {DEFAULT_KEY}
    classes = {move.to for rule in rules for moves in (rule.move, rule.move_noncurrent) for move in moves}
    return [
        *(f"another cluster first needs the key {name}; see `trilith kms add`" for name in sorted(keys)),
        *(f"another cluster first needs the class {name}; see `trilith class add`" for name in sorted(classes)),
    ]
