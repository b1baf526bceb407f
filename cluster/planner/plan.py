"""Plans a server's first start, takeover, growth, improvement, removal or replacement of a drive, and restore.

The **protection** of a layout is the number of drives whose loss its objects survive. Rules:

* A layout has the highest protection that is usual for its number of drives and keeps the usable space. Among the
  schemes with that protection, it has the scheme with the most usable space.
* Adding a drive never lowers the protection. It lowers the usable space only in exchange for a higher protection, and
  by at most `_SAME_SIZE`. A drive that would cost more gets no objects. So a server that has grown drive by drive can
  have more protection and less usable space than a new server on the same drives.
* A new server is planned as if its drives were added one by one, the largest first.
* An SSD beside HDDs gets a member, but never a majority of them unless another SSD has one too. It gets objects only if
  they raise the protection or add noticeable space.
* Two drives that both have all objects get a single member, whose mirror can replace it (`metaraft.mirror.pair`).
* A removal keeps the protection as far as the number of remaining drives allows.
* A scheme that the owner has chosen stays, for new buckets and for each existing bucket.
* Data is moved or converted only if the result fits on each drive, with `_REWRITE_MARGIN` for the replaced files.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from copy import replace
from itertools import product
from typing import Literal, NamedTuple

from cluster.errors import Refused
from cluster.limits import MIB, Limits
from cluster.planner.model import MEMBERS, BucketUsage, Choices, Drive, Plan, Redundancy, Server
from cluster.text import human_bytes, plural
lazy from cluster.planner.space import (
    capacities,
    capacities_for_change,
    has_space_for_member,
    loads_of,
    missing_bytes,
    usable_bytes,
    usable_bytes_of_server,
)

SMALL_RESERVE = Limits(free_bytes_min=64 * MIB, free_percent_min=1.0)
"""The limits of a server on a single folder or on small drives, such as a tmpfs or the nearly full drive of a
laptop. The server keeps these limits if it gets more drives later."""

_WIDTH_MAX = 16
_SAME_SIZE = 0.9
"""The share of the usable space that a higher protection must keep, so that drives of 480 and 512 GB count as equal."""
_FIRST_PROTECTION = 0.25
"""The share of its largest drive that a new server must keep to store a second copy instead of a single one."""
_NOTICEABLE = 1.1
"""The factor by which the usable space must grow to justify objects on an SSD, or the conversion of a bucket."""
_REWRITE_MARGIN = 1.1
"""The factor on the size of a rewritten bucket. The steward slows down until the replaced files are deleted, so it
needs no space for a complete second version of the bucket."""

type _Conversion = Literal["necessary", "weaker", "larger", "wider"]
"""Which buckets get the new default: those that need more drives than there are, also those with less protection, and
with equal protection also those that take more space or need more drives."""


class _Option(NamedTuple):
    """A possible default scheme, with the folders that store objects."""

    scheme: Redundancy
    folders: frozenset[str]
    usable_bytes: int


def plan_first_start(drives: Sequence[Drive], choices: Choices, limits: Limits | None = None) -> Plan:
    """Plan a new server. The result has the `limits`, or else limits that suit the drives.

    A drive whose `has_objects` is set gets objects in any case. Raises Refused (BadConfig) if the chosen scheme needs
    more drives.
    """
    server = Server(tuple(drives), choices, limits=limits or Limits())
    large = sum(has_space_for_member(server, one) for one in drives)
    if limits is None and (len(drives) == 1 or large < min(len(drives), MEMBERS)):
        server = replace(server, limits=SMALL_RESERVE)
    if (fixed := choices.fixed_scheme) and fixed.width > len(drives):
        option = f"erasure coding {fixed}" if fixed.is_coded else f"--copies {fixed}"
        raise Refused("BadConfig", f"{option} needs at least {fixed.width} disks, but the cluster has {len(drives)}")
    return _plan_with_option(server, _option_for_new_server(server), "weaker")


def plan_takeover(drives: Sequence[Drive], choices: Choices, limits: Limits | None = None) -> Plan:
    """Plan a new server on MinIO's drives. The arguments and errors are as for `plan_first_start`.

    Each drive gets objects, and its used space counts as available, because MinIO's files are deleted later. The
    protection is exactly the chosen parity, as far as the drives allow, because a higher one might not fit.
    """
    usual = plan_first_start([replace(one, has_objects=True, other_bytes=0) for one in drives], choices, limits)
    parity, server = min(choices.parity, len(drives) // 2, _WIDTH_MAX // 2), usual.before
    if choices.fixed_scheme or not parity:
        return usual
    options = _options(server, server.drives, _folders_with_objects(server), parity)
    return _plan_with_option(server, next(one for one in options if one.scheme.parity == parity), "weaker")


def plan_growth(server: Server) -> Plan:
    """Plan how a server uses its drives that have no objects yet, or that have changed. No drive loses its objects."""
    return _plan_without_loss(server, _folders_with_objects(server), "weaker")


def plan_improvement(server: Server) -> Plan:
    """Plan the best layout for a server's current drives. This may also convert buckets only to save space, and move
    the objects off an SSD."""
    return _plan_without_loss(server, frozenset(one.folder for one in server.drives if _is_lost(one)), "larger")


def is_noticeably_better(plan: Plan) -> bool:
    """Return whether a plan raises the protection, adds noticeable space, puts more metadata on SSDs, or makes a
    recovery needless."""
    before, after = plan.before, plan.after

    def ssd_members(server: Server) -> int:
        return sum(one.members for one in server.drives if server.is_ssd(one))

    return (
        after.default.parity > before.default.parity
        or usable_bytes_of_server(after) > _NOTICEABLE * usable_bytes_of_server(before)
        or bool(plan.converted_buckets)
        or ssd_members(after) > ssd_members(before)
        or after.is_pair > before.is_pair
    )


def plan_removal_of_drives(server: Server, folders: Collection[str]) -> Plan:
    """Plan how a server continues without the drives of the `folders`.

    Raises Refused (CannotDrain) if the other drives cannot do without them.
    """
    rest = replace(server, drives=tuple(one for one in server.drives if one.folder not in folders))
    if not any(one.works and not one.is_reserved for one in rest.drives):
        raise Refused("CannotDrain", "the server would have no other folder left")
    kept = _folders_with_objects(rest)
    parity = min(server.default.parity, _parity_max(len(kept)))
    options = _options(rest, rest.drives, kept, parity_min=parity)
    if not server.choices.fixed_scheme:
        options = [one for one in options if one.scheme.parity == parity]
    if not options:
        raise Refused(
            "CannotDrain",
            f"new buckets are configured to use {server.default.describe()}, "
            "which needs more drives than would remain; lower `copies` or `coded` first",
        )
    conversions: tuple[_Conversion, ...] = ("weaker", "necessary", "larger")
    candidates = [*product(options, conversions)]
    # A narrower scheme can avoid a drive that other files have filled, even if it gains no space on empty drives.
    candidates += [(one, "wider") for one in options]
    plans = [replace(_plan_with_option(rest, one, which), before=server) for one, which in candidates]
    for plan in plans:
        if not _why_impossible(plan):
            return plan
    raise Refused("CannotDrain", _why_impossible(plans[0]))


def check_replacement(server: Server, new: Drive) -> None:
    """Check that the data of a folder can be rebuilt on the empty drive `new`, which takes over the folder's roles.
    `plan_growth` adapts the layout afterwards.

    Raises Refused (NoRoom) if the new drive is smaller than the old one, and too small.
    """
    old = next(one for one in server.drives if one.folder == new.folder)
    if new.total_bytes >= old.total_bytes:
        return

    def lacking(drive: Drive) -> int:
        with_drive = replace(server, drives=tuple(drive if one is old else one for one in server.drives))
        return _missing_bytes_for(Plan(with_drive, with_drive))

    new = replace(new, has_objects=old.has_objects, members=old.members)
    same = replace(new, total_bytes=old.total_bytes, free_bytes=old.size_bytes, other_bytes=old.other_bytes)
    # A shortage that a drive of the old size would have too is no reason to leave the objects unprotected.
    if old.has_objects and (lack := lacking(new) - lacking(same)) > 0:
        reason = f"the objects need about {human_bytes(lack)} more space"
    elif old.members and has_space_for_member(server, same) and not has_space_for_member(server, new):
        reason = "its metadata member would refuse writes"
    else:
        return
    raise Refused(
        "NoRoom",
        f"the new drive of {human_bytes(new.size_bytes)} is too small, because {reason}. Mount a larger drive, "
        "or take the folder out of the server with `trilith disk remove`",
    )


def plan_restore(backed_up: Server, drives: Sequence[Drive]) -> Plan:
    """Plan a new server on `drives` for the buckets of a backup. The drives of `backed_up` are ignored.

    The objects are restored with their old schemes, and converted afterwards. A chosen default that needs more drives
    is dropped. Raises Refused (NoRoom) if the objects cannot fit.
    """
    choices = backed_up.choices
    if (fixed := choices.fixed_scheme) and fixed.width > len(drives):
        choices = replace(choices, scheme="")
    limits = plan_first_start(drives, choices).after.limits
    server = replace(backed_up, drives=tuple(drives), choices=choices, limits=limits)
    # As for a removal, the protection falls only if the number of drives requires that.
    parity = min(server.default.parity, _parity_max(sum(not _is_small_ssd(server, one) for one in drives)))
    best = _option_for_new_server(server, parity)
    others = [one for one in _options(server, drives, frozenset()) if one.scheme.parity <= best.scheme.parity]
    sizes, most_copies = capacities(server), Redundancy(1, len(drives) - 1)

    def lacking(buckets: Iterable[BucketUsage], option: _Option) -> int:
        return missing_bytes(loads_of(buckets), [sizes[one] for one in option.folders])

    # A restore must not be refused because of an estimate, so this assumes that no object is small.
    least = [
        one._replace(objects=0, scheme=one.scheme if one.scheme.is_coded else min(one.scheme, most_copies))
        for one in server.buckets
    ]
    if not (options := [one for one in (best, *others) if not lacking(least, one)]):
        lack = human_bytes(min(lacking(least, one) for one in (best, *others)))
        raise Refused("NoRoom", f"the drives lack at least {lack} for the objects of the backup; add a drive")
    plans = (_plan_with_option(server, one, "weaker") for one in options if one.scheme.parity >= parity)
    return next(
        (one for one in plans if not _missing_bytes_for(one)), _plan_with_option(server, options[0], "necessary")
    )


# ---- the default scheme, and the drives with objects


def _option_for_new_server(server: Server, parity_min: int = 0) -> _Option:
    sizes, kept = capacities(server), _folders_with_objects(server)
    drives = sorted(server.drives, key=lambda one: -sizes[one.folder])
    regular = sum(not _is_small_ssd(server, one) for one in drives)
    parity_min = max(parity_min, min(server.choices.parity, regular // 2, _WIDTH_MAX // 2))
    if server.choices.fixed_scheme or kept:
        return _options(server, drives, kept, parity_min)[0]
    best: _Option | None = None
    for count in range(parity_min + 1, len(drives) + 1):
        options = _options(server, drives[:count], kept, parity_min)
        if best is not None:
            is_first = best.scheme.parity == 0 and not _is_small_ssd(server, drives[count - 1])
            lower = [one for one in options if is_first and one.scheme.parity == 1]
            lower = [one for one in lower if one.usable_bytes >= _FIRST_PROTECTION * best.usable_bytes]
            # Only the second copy may cost space, so a higher protection is also compared with the largest drive.
            least = 0 if parity_min else _SAME_SIZE * sizes[drives[0].folder]
            options = [one for one in options if one.scheme.parity == best.scheme.parity or one.usable_bytes >= least]
            options = sorted([*_no_worse(options, best), *lower, best], key=lambda one: -one.scheme.parity)
        best = _with_coding_first(server, options)[0]
    assert best is not None
    return best


def _plan_without_loss(server: Server, kept: frozenset[str], which: _Conversion) -> Plan:
    current = _Option(server.default, _folders_with_objects(server), usable_bytes_of_server(server))
    if server.default.width > len(current.folders):  # such a default protects nothing that must be kept
        current = current._replace(scheme=Redundancy(1, min(server.default.parity, _parity_max(len(current.folders)))))
    options = _options(server, server.drives, kept, current.scheme.parity)
    options = _with_coding_first(server, [*_no_worse(options, current)])
    same = [one for one in options if one.scheme.parity == current.scheme.parity]
    for plan in (
        *(_plan_with_option(server, one, which) for one in options),
        *(_plan_with_option(server, one, "necessary") for one in same),
    ):
        is_weakened = any(one.scheme.parity > plan.after.default.parity for one in plan.converted_buckets)
        if not is_weakened and not _why_impossible(plan):
            return plan
    current = current._replace(scheme=server.default)
    if server.default.width > len(current.folders):
        current = current._replace(folders=frozenset(one.folder for one in server.drives if _may_get_objects(one)))
    return Plan(server, replace(_plan_with_option(server, current, "necessary").after, buckets=server.buckets))


def _no_worse(options: Iterable[_Option], current: _Option) -> Iterator[_Option]:
    for one in options:
        share = _SAME_SIZE if one.scheme.parity > current.scheme.parity else 1
        if one.scheme.parity >= current.scheme.parity and one.usable_bytes >= share * current.usable_bytes:
            yield one


def _with_coding_first(server: Server, options: list[_Option]) -> list[_Option]:
    return sorted(options, key=lambda one: server.choices.scheme == "auto" and not one.scheme.is_coded)


def _options(server: Server, drives: Sequence[Drive], kept: frozenset[str], parity_min: int = 0) -> list[_Option]:
    """Return the options that respect the owner's choices and store objects in the `kept` folders and in some of the
    `drives`. The best option comes first.

    Each number of drives allows the protection that is usual for it, and also `parity_min`.
    """
    sizes, fixed = capacities(server), server.choices.fixed_scheme
    able = [one for one in drives if _may_get_objects(one)]
    ssds = {one.folder for one in able if _is_small_ssd(server, one)} - kept
    everything = kept | {one.folder for one in able}
    with_space = kept | {one for one in everything if sizes[one]}
    current = _folders_with_objects(server) & everything
    alone = current or kept or frozenset(sorted(everything, key=lambda one: (-sizes[one], one))[:1])
    options: list[_Option] = []
    for folders in filter(None, dict.fromkeys((with_space - ssds, with_space, everything - ssds, everything, alone))):
        # A single copy on several drives would be lost with any of them.
        lowest = max(min(server.choices.parity, len(folders) // 2, _WIDTH_MAX // 2), folders != alone)
        parities = range(lowest, max(lowest, parity_min, _usual_parity(len(folders))) + 1)
        schemes = [fixed] if fixed else _schemes(parity for parity in parities if parity >= parity_min)
        own = [sizes[one] for one in folders]
        options += [_Option(one, folders, usable_bytes(one, own)) for one in schemes if one.width <= len(folders)]

    def rank(one: _Option) -> tuple[float, ...]:
        has_ssd, useless = bool(one.folders & ssds), len(one.folders - with_space)
        space = one.usable_bytes / (_NOTICEABLE if has_ssd else 1)
        # If no option has any space, the drives get the layout of equal drives.
        ties = (-useless, len(one.folders), -one.scheme.data) if space else (len(one.folders), one.scheme.data)
        return one.scheme.parity, space, not has_ssd, *ties

    return sorted(options, key=rank, reverse=True)


def _schemes(parities: Iterable[int]) -> Iterator[Redundancy]:
    for parity in parities:
        yield Redundancy(1, parity)
        yield from (Redundancy(data, parity) for data in range(max(2, parity), _WIDTH_MAX - parity + 1) if parity)


def _usual_parity(drives: int) -> int:
    """Return the protection for this many equal drives. For comparison, MinIO uses two parity drives out of four or
    five, three out of six or seven, and four out of more."""
    return min(drives - 1, 2 if drives <= 8 else 3)


def _parity_max(drives: int) -> int:
    return max(0, _usual_parity(drives), min(drives, _WIDTH_MAX) // 2)


def _is_small_ssd(server: Server, drive: Drive) -> bool:
    return server.is_ssd(drive) and any(
        one.size_bytes * _SAME_SIZE > drive.size_bytes and not server.is_ssd(one) for one in server.drives
    )


def _is_lost(drive: Drive) -> bool:
    """Return whether a drive with objects does not work. It keeps its role, because a replacement inherits that."""
    return drive.has_objects and not drive.works


def _may_get_objects(drive: Drive) -> bool:
    return not drive.is_reserved and (drive.works or drive.has_objects)


def _folders_with_objects(server: Server) -> frozenset[str]:
    return frozenset(one.folder for one in server.drives if one.has_objects)


# ---- members and buckets


def _plan_with_option(server: Server, option: _Option, which: _Conversion) -> Plan:
    members, default = _member_folders(server, option), option.scheme
    drives = tuple(
        replace(one, has_objects=one.folder in option.folders, members=members.count(one.folder))
        for one in server.drives
    )
    after = replace(server, drives=drives, default=default)

    def is_replaced(scheme: Redundancy) -> bool:
        if scheme.width > len(option.folders) or (which != "necessary" and scheme.parity < default.parity):
            return True
        if which == "wider":
            return scheme.parity == default.parity and scheme.width > default.width
        is_comparable = which == "larger" and scheme.parity == default.parity
        return is_comparable and option.usable_bytes > _NOTICEABLE * usable_bytes_of_server(after, scheme)

    # The old default counts too, because clients may create buckets until the new default is in effect.
    replaced = frozenset(filter(is_replaced, {server.default, *(one.scheme for one in server.buckets)} - {default}))
    buckets = tuple(
        one._replace(scheme=default) if one.scheme in replaced and not one.is_chosen else one for one in server.buckets
    )
    return Plan(server, replace(after, buckets=buckets), replaced)


def _member_folders(server: Server, option: _Option) -> list[str]:
    """Return the folder of each member. A member moves only to reach an SSD, or a drive of its own.

    Beside one SSD, a single hard drive gets two of the three members. If that drive hangs, writes fail, and reads may
    too.
    """
    able = [one for one in server.drives if one.members or (one.works and has_space_for_member(server, one))]
    able = able or [one for one in server.drives if one.works]
    current = [one.folder for one in server.drives for _ in range(one.members)]
    is_pair = len(server.drives) == len(option.folders) == len(able) == 2 and option.scheme.parity > 0
    ssds = [one for one in able if server.is_ssd(one) and one.works and one.members <= 1]
    if is_pair and len(ssds) == 1 and len(current) <= MEMBERS:
        return [ssds[0].folder]
    # The owner has added members, or too few drives are left to spread them.
    if len(current) > MEMBERS + 1 or len(current) >= MEMBERS > len(able):
        return current
    sizes = capacities(server)
    largest = max(sizes.values())
    able.sort(
        key=lambda one: (
            not (server.is_ssd(one) and one.works),
            not one.members,
            not one.works,
            -min(sizes[one.folder], largest * _SAME_SIZE),
        )
    )
    # Folders that share a drive with an earlier folder come last.
    devices = [one.device or one.folder for one in able]
    able = [one for at, one in sorted(enumerate(able), key=lambda pair: devices[pair[0]] in devices[: pair[0]])]
    folders = [one.folder for one in able]
    if len(able) >= MEMBERS:
        return folders[:MEMBERS]
    if len(able) == 2 and server.is_ssd(able[0]) and not server.is_ssd(able[1]):
        if has_space_for_member(server, able[1]):
            return [*folders, folders[1]]  # the HDD has a majority, so the loss of the SSD needs no recovery
        return folders[1:]
    return folders[:1]


def _why_impossible(plan: Plan) -> str:
    """Return the reason why the buckets prevent a plan, or the empty string."""
    had, has = _folders_with_objects(plan.before), _folders_with_objects(plan.after)
    for one in plan.after.buckets:
        if len(has) < min(one.scheme.width, len(had)):
            advice = f"Give it fewer copies or fragments first: `trilith bucket set {one.name}`"
            return f"the bucket {one.name} is set to need {one.scheme.width} drives. {advice}"
    for one in plan.converted_buckets:
        if one.has_lock and plan.after.default.width == 1:
            return f"the bucket {one.name} has object lock, so it needs two drives"
    if (plan.converted_buckets or had - has) and (lack := _missing_bytes_for(plan)):
        drives, scheme = plural(len(has), "drive"), plan.after.default.describe()
        return f"with {scheme} on {drives}, the objects need about {human_bytes(lack)} more space; add a drive first"
    return ""


def _missing_bytes_for(plan: Plan) -> int:
    """Return the bytes that the drives lack for a plan.

    While data moves, the usage of each drive is between its first and its last value. So only the last must fit.
    """
    every = capacities_for_change(plan.before)
    sizes = [every[one] for one in _folders_with_objects(plan.after)]
    buckets = [
        new._replace(bytes=int(new.bytes * _REWRITE_MARGIN)) if _is_rewritten(old.scheme, new.scheme) else new
        for old, new in zip(plan.before.buckets, plan.after.buckets, strict=True)
    ]
    # Small objects take more space, and large objects need more drives. If both extremes fit, any mix does.
    only_large = [one._replace(objects=0) for one in buckets]
    return max(missing_bytes(loads_of(some), sizes) for some in (buckets, only_large))


def _is_rewritten(old: Redundancy, new: Redundancy) -> bool:
    """Return whether a conversion writes new files. Between numbers of copies, it keeps the existing ones."""
    return old != new and (old.is_coded or new.is_coded)
