"""Describes a server's layout, and the steps of a plan, to its owner."""

from collections.abc import Collection, Iterator
from copy import replace
from itertools import accumulate

from cluster.drive_losses import is_drive_unknown, worst_losses
from cluster.planner.model import Drive, Plan, Redundancy, Server
from cluster.text import human_bytes, plural
lazy from cluster.planner.space import capacities, usable_bytes_of_server

_NAMES_MAX = 5


def describe_layout(server: Server, free_bytes: int | None = None) -> str:
    """Return the role of each drive, the usable space, and the losses that the layout survives. `free_bytes` is the
    size of the objects that still fit, as the status reports it."""
    width = max(len(one.folder) for one in server.drives)
    lines = [f"layout of {plural(len(server.drives), 'folder')}:"]
    for one in server.drives:
        kind = "SSD" if server.is_ssd(one) or one.spins is False else "HDD" if one.spins else ""
        kind *= one.works  # the folder of an unmounted drive is on another drive
        lines.append(f"  {one.folder:{width}}  {human_bytes(one.size_bytes):>10}  {kind:3}  {_role(one)}")
    usable, scheme = usable_bytes_of_server(server), server.default.describe()
    # The status estimates the free space in another way, which may give a little more for empty drives.
    free = "" if free_bytes is None else f"; about {human_bytes(min(free_bytes, usable))} are free now"
    lines += [
        f"  usable: about {human_bytes(usable)} in total, with {scheme}{free}",
        f"  {describe_protection(server)}",
    ]
    if server.default.parity < min(server.choices.parity, sum(one.has_objects for one in server.drives) // 2):
        reason = "you have chosen that scheme" if server.choices.fixed_scheme else "more parity would cost space"
        lines.append(f"  the storage class EC:{server.choices.parity} is not met with {scheme}, because {reason}")
    return "\n".join([*lines, *(f"  {line}" for line in explain_unused_drives(server))])


def describe_protection(server: Server) -> str:
    """Return which losses of drives a layout survives. Folders that may be on the same drive count as one drive."""
    with_objects = [one.device or one.folder for one in server.drives if one.has_objects]
    members = worst_losses(one.device or one.folder for one in server.drives for _ in range(one.members))
    worst = worst_losses(with_objects)
    losses = sum(sum(worst[:count]) <= server.default.parity for count in range(1, len(worst)))
    has_quorum = 2 * max(members, default=0) < sum(members)
    if not losses:
        shared = "the folders share a drive, so " * (worst[:1] > [1] and server.default.parity > 0)
        text = f"{shared}objects do not survive the loss of their drive"
        if shared and any(map(is_drive_unknown, with_objects)):
            text = "the system does not show whether the folders share a drive, so objects may not survive its loss"
    else:
        text = f"objects survive the loss of any {plural(losses, 'drive') if losses > 1 else 'one drive'}"
        if server.is_pair:
            text += "; writes stop while a drive is missing"
        elif risk := describe_metadata_risk(members, sum(members), losses):
            text += f", but {risk}"
        if has_quorum and len(worst) > 2:
            text += "; the server keeps serving without any one drive"
        elif has_quorum:
            text += "; writes stop while a drive with objects is missing"
    if weaker := [one.name for one in server.buckets if one.scheme.parity < server.default.parity]:
        text += f"; these buckets have less protection: {_join_names(weaker)}"
    is_impaired = losses > 0 and not all(one.works for one in server.drives)
    return f"once all drives work again, {text}" if is_impaired else text


def describe_metadata_risk(by_drive: Collection[int], members: int, losses: int) -> str:
    """Return what the loss of `losses` drives can do to the metadata, or the empty string if it keeps its quorum.

    `by_drive` has the number of members on each drive that may be lost, and `members` is the number of all members.
    """
    lost = [*accumulate(sorted(by_drive, reverse=True)[:losses])]
    fatal = next((count for count, some in enumerate(lost, 1) if 2 * some >= members), 0)
    if not fatal:
        return ""
    drives = "the metadata's drive" if fatal == 1 else f"{fatal} drives with metadata"
    text = f"the loss of {drives} needs `trilith recover`, which may lose the last writes"
    return text + ", or need a backup" * (lost[-1] == members and len(lost) > 1)


def explain_unused_drives(server: Server) -> Iterator[str]:
    """Yield the reason for each working drive that stores no objects, unless it is an SSD with metadata."""
    sizes, usable = capacities(server), usable_bytes_of_server(server)
    every = replace(server, drives=tuple(replace(one, has_objects=not one.is_reserved) for one in server.drives))
    two_copies = usable_bytes_of_server(every, Redundancy(1, 1))
    for one in server.drives:
        if one.has_objects or one.is_reserved or not one.works or (one.members and server.is_ssd(one)):
            continue
        if not sizes[one.folder]:
            yield f"{one.folder} stores no objects, because it has too little space"
        elif not server.default.parity and two_copies < usable:
            yield (
                f"{one.folder} stores no objects, because a second copy would lower the usable space to "
                f"{human_bytes(two_copies)}; to accept that, run `trilith settings set copies=2`, and then "
                "`trilith disk layout --improve`"
            )
        elif server.is_ssd(one):
            yield f"{one.folder} stores no objects, because this SSD would add little space"
        else:
            yield f"{one.folder} stores no objects yet; `trilith disk layout` shows whether a layout with it fits"


def describe_plan(plan: Plan) -> str:
    """Return the layout to which a plan leads, and its steps."""
    steps = [f"  {number}. {one}" for number, one in enumerate(describe_steps(plan), 1)]
    return "\n".join([describe_layout(plan.after), *["steps:"] * bool(steps), *steps])


def describe_gain(plan: Plan) -> str:
    """Return a phrase that says in which ways a plan improves the layout."""
    before, after, gains = plan.before, plan.after, []
    if after.default.parity > before.default.parity:
        gains.append(f"new buckets get {after.default.describe()} instead of {before.default.describe()}")
    if (usable := usable_bytes_of_server(after)) != (previous := usable_bytes_of_server(before)):
        gains.append(f"{human_bytes(usable)} are usable instead of {human_bytes(previous)}")
    if names := [one.name for one in plan.converted_buckets]:
        gains.append(f"the objects in {_join_names(names)} get {after.default.describe()}")
    if any(
        new.members > old.members for old, new in zip(before.drives, after.drives, strict=True) if after.is_ssd(new)
    ):
        gains.append("metadata is read from an SSD")
    if after.is_pair > before.is_pair:
        gains.append("neither drive's loss needs a recovery")
    return "; ".join(gains)


def describe_steps(plan: Plan) -> Iterator[str]:
    """Yield the steps of a plan, in the order in which the server carries them out."""
    before, after = ({one.folder: one for one in server.drives} for server in (plan.before, plan.after))
    for folder, one in after.items():
        if one.members > before[folder].members:
            yield f"{folder} gets {plural(one.members - before[folder].members, 'metadata member')}"
    for folder, one in before.items():
        if one.members > (after[folder].members if folder in after else 0):
            yield f"{folder} loses a metadata member"
    yield from (f"{name} gets objects" for name, one in after.items() if one.has_objects > before[name].has_objects)
    scheme = plan.after.default.describe()
    if plan.after.default != plan.before.default:
        yield f"new buckets get {scheme}"
    if buckets := plan.converted_buckets:
        names, size = _join_names([one.name for one in buckets]), human_bytes(sum(one.bytes for one in buckets))
        yield f"{plural(len(buckets), 'bucket changes', 'buckets change')} to {scheme}: {names} ({size})"
    for folder, one in before.items():
        if one.has_objects and not (folder in after and after[folder].has_objects):
            yield f"the objects of {folder} move to the other drives"


def _role(drive: Drive) -> str:
    metadata = "metadata" + f" ({drive.members} members)" * (drive.members > 1)
    roles = ["objects"] * drive.has_objects + ["draining, or in a storage class"] * drive.is_reserved
    text = " and ".join(roles + [metadata] * bool(drive.members)) or "no objects"
    return text if drive.works else f"{text}; does not work"


def _join_names(names: list[str]) -> str:
    return ", ".join(names[:_NAMES_MAX]) + f" and {len(names) - _NAMES_MAX} more" * (len(names) > _NAMES_MAX)
