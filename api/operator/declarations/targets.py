"""Reads and writes the `[target.NAME]` tables."""

from api.core.events.notifications.definitions import url_of
from api.core.events.notifications.schema import NewTarget, TargetChange
from api.core.events.notifications.targets import Targets
from api.core.events.targets import destination_of
from api.operator.declarations.kinds import Fields, Kind, Part
from api.operator.declarations.schema import TargetTable
from api.operator.declarations.site import Site
from api.operator.declarations.units import limit_in, written_size
from api.steward.replication.examination import examine
from cluster.errors import Refused
from metaraft.protocol.queries.targets import GetTarget, ListTargets
from metaraft.protocol.targets import ALL_ACCOUNTS

_RENAMED = {"login": "user", "password": "secret", "allow_loss": "losses"}
"""Maps the keys of the file, which follow the options of `trilith target add`, to differently named fields of
`TargetChange`."""


async def _names(site: Site) -> list[str]:
    return [target.name for target in (await site.read(ListTargets())).targets]


def _change(table: TargetTable) -> Fields:
    """Convert a target's table to the keyword arguments of a `TargetChange`."""
    fields = {_RENAMED.get(name, name): value for name, value in table.given().items() if name != "block_writes"}
    if table.signing_secret == "":
        raise Refused("InvalidArgument", "signing_secret cannot be empty; omit the key instead")
    if "bandwidth" in fields:
        fields["bytes_per_s"] = limit_in(fields.pop("bandwidth"))
    if "addressing" in fields:
        fields["virtual_host"] = fields.pop("addressing") == "virtual"
    return fields


async def _create(site: Site, name: str, table: TargetTable) -> None:
    if table.url is None:
        raise Refused("InvalidArgument", "a new target needs a url")
    new = NewTarget(name=name, blocks=bool(table.block_writes), **_change(table))
    await Targets(site.meta, site.sealer, examine).add(new, site.call())


async def _read_fixed(site: Site, name: str) -> Fields:
    return {"block_writes": (await site.read(GetTarget(name))).targets[0].blocks}


async def _read(site: Site, name: str) -> Fields:
    [target] = (await site.read(GetTarget(name))).targets
    opened = destination_of(target, site.sealer)
    allowed = [one if one == ALL_ACCOUNTS else await site.account_name(one) for one in target.accounts]
    return {
        "url": url_of(target),
        "format": target.format,
        "login": target.user,
        "password": opened.secret,
        "signing_secret": opened.signing_secret,
        "session_token": opened.session_token,
        "certificate": opened.certificate.strip(),
        "ca": target.ca.strip(),
        "allow": tuple(sorted(filter(None, allowed))),
        "region": target.region,
        "bandwidth": written_size(target.bytes_per_s) or "none",
        "addressing": "virtual" if target.virtual_host else "path",
        "allow_loss": target.losses,
    }


async def _write(site: Site, name: str, table: TargetTable) -> None:
    await Targets(site.meta, site.sealer, examine).change(name, TargetChange(**_change(table)), site.call())


def _defaults(_site: Site, _name: str) -> Fields:
    return {"addressing": "path", "format": "aws"}


_PARTS: list[Part[TargetTable]] = [Part(_read_fixed), Part(_read, _write, only_given=True)]

TARGETS = Kind("target", TargetTable, "NoSuchTarget", _names, _create, _PARTS, _defaults)
