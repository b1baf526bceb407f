"""The records of `trilith server` about its layout: the owner's choices, and the state of a change of its drives.

`layout.json` has the layout of the drives, and any change of drives in progress.

A **default** is the redundancy scheme of new buckets as a string: a number of copies such as `3`, or an erasure coding
such as `2+2`. `cluster.planner` decides the layout.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import replace
from pathlib import Path
from typing import Literal

import msgspec

from cluster.config import Config
from cluster.disk import write_file
from cluster.errors import UNDECODABLE
from cluster.host_files import CHOICES_FILE, LAYOUT_FILE
from cluster.local.sections import lock_file_for_change
from cluster.planner.model import AUTOMATIC_CODINGS, MEMBERS, Choices, Plan, Redundancy
from cluster.planner.weights import placement_weights

COPIES = 3
"""The number of copies that three hosts need to survive the loss of one."""

type CancelRequest = Literal["", "growth", "removal"]


class LayoutTarget(msgspec.Struct, frozen=True):
    """The result of a plan that the server is carrying out. A folder is identified by the name of its disk, because
    paths may change between two starts."""

    default: str
    replaced: tuple[str, ...]
    weights: dict[str, int]
    members: dict[str, int]

    @classmethod
    def from_plan(cls, plan: Plan, disks: Mapping[str, str]) -> LayoutTarget:
        """`disks` has the name of the disk in each folder."""
        drives, weights = plan.after.drives, placement_weights(plan.after)
        return cls(
            str(plan.after.default),
            tuple(sorted(map(str, plan.replaced))),
            {disks[one.folder]: weights[one.folder] for one in drives if not one.is_reserved},
            {disks[one.folder]: one.members for one in drives},
        )

    def is_allowed(self, config: Config, layout: ServerLayout) -> bool:
        """Return whether the target's default agrees with any default that the owner has chosen."""
        return layout.has_automatic_redundancy(config) or self.default == configured_redundancy_scheme(config)


class ServerLayout(msgspec.Struct, frozen=True, omit_defaults=True):
    """The number of drives of `trilith server`, and the state of any drive addition or removal in progress, as stored
    in `layout.json`."""

    drives: int = 0
    """The number of drives for which the members and the default redundancy were last adjusted."""
    automatic: tuple[str, ...] = ()
    """The redundancy schemes that the server chose automatically, ending with the current one.

    Empty if the operator has chosen the scheme.
    """
    is_changing: bool = False
    leaving: tuple[str, ...] = ()
    """The names of the nodes in the folder that is being removed from the server."""
    retired: tuple[str, ...] = ()
    """The folders that were removed from the server or are being removed. The server accepts such a folder again only
    if it is empty."""
    cancel: CancelRequest = ""
    """The change that the operator has cancelled, until the server has begun to reverse it."""
    is_reverting: bool = False
    """Whether the server is reversing a cancelled change."""
    previous_disks: tuple[str, ...] = ()
    """One disk of each folder that the server had before the change in progress."""
    target: LayoutTarget | None = None
    """What the change in progress leads to. If this is None while `is_changing` is set, the server makes a new plan."""
    undo: LayoutTarget | None = None
    """The target that reverses the change in progress, if `trilith disk layout --improve` has started it."""
    members: int = 0
    """The number of members in the last plan, or 0 if an earlier release has made the layout."""
    without_objects: tuple[str, ...] = ()
    """The disks to which the last plan has given no objects."""
    sizes: dict[str, tuple[int, int]] = {}
    """By disk: the size of its drive, and the bytes that other files took when the server began to use the drive."""

    @property
    def previous_drives(self) -> int:
        """The number of drives before any change in progress."""
        return len(self.previous_disks) or self.drives

    @property
    def members_min(self) -> int:
        return self.members or (MEMBERS if self.drives >= MEMBERS else 1)

    def has_automatic_redundancy(self, config: Config) -> bool:
        """Return whether the planner decides the default: the owner has not changed it, or has set `coded=auto`."""
        return config.coded == "auto" or configured_redundancy_scheme(config) in self.automatic

    def with_target(self, target: LayoutTarget, *, is_automatic: bool) -> ServerLayout:
        """Return this layout with the start of a change to `target`."""
        return replace(
            self,
            automatic=tuple(dict.fromkeys((*self.automatic, target.default))) if is_automatic else (),
            is_changing=True,
            target=target,
        )

    def with_target_reached(self) -> ServerLayout:
        """Return this layout after the end of its change."""
        assert self.target is not None
        default, disks = self.target.default, self.target.members
        return ServerLayout(
            len(disks),
            (default,) * (default in self.automatic),
            retired=self.retired,
            members=sum(disks.values()),
            without_objects=tuple(name for name, weight in self.target.weights.items() if not weight),
            sizes={name: one for name, one in self.sizes.items() if name in disks},
        )


def configured_redundancy_scheme(config: Config) -> str:
    return config.coded or str(config.copies)


def default_redundancy(config: Config, drives: int) -> Redundancy:
    """Return the scheme that a new bucket gets on a server with this many drives for objects."""
    if config.coded != "auto":
        return Redundancy.parse(configured_redundancy_scheme(config))
    codings = (Redundancy(*one) for one in AUTOMATIC_CODINGS if sum(one) <= drives)
    return next(codings, Redundancy(1, config.copies - 1))


def settings_for_redundancy(scheme: Redundancy) -> dict[str, int | str]:
    """Return the values of the settings `copies` and `coded` that select a redundancy scheme."""
    if scheme.is_coded:
        return {"copies": COPIES, "coded": str(scheme)}
    return {"copies": scheme.width, "coded": ""}


def inferred_choices(config: Config, drives: int) -> Choices:
    """Return the choices of a server whose release did not record them.

    The default is the owner's choice, unless such a release would have set it for this many drives, or has taken it
    from MinIO's folders.
    """
    scheme = default_redundancy(config, drives)
    if scheme.is_coded:
        is_usual = bool(config.takeover) or (scheme.width == min(drives, 16) and scheme.parity >= 2)
    else:
        is_usual = scheme.width == min(drives, COPIES)
    return Choices("" if is_usual and config.coded != "auto" else configured_redundancy_scheme(config))


def current_choices(config: Config, layout: ServerLayout, recorded: Choices) -> Choices:
    """Return the `recorded` choices, with any default that the owner has set since then, as by editing cluster.toml."""
    if config.coded != "auto" and layout.has_automatic_redundancy(config):
        return replace(recorded, scheme="auto" if recorded.scheme == "auto" else "")
    return replace(recorded, scheme=configured_redundancy_scheme(config))


def decode_choices(content: bytes) -> Choices | None:
    """Parse the content of `choices.json`, or return None if it is empty or invalid."""
    with suppress(*UNDECODABLE):
        return msgspec.json.decode(content, type=Choices)
    return None


def read_recorded_choices(config: Config) -> Choices | None:
    """Read `choices.json`, or return None if that fails. Blocks; call it in a thread."""
    with suppress(OSError):
        return decode_choices(Path(config.base, CHOICES_FILE).read_bytes())
    return None


def read_choices(config: Config) -> Choices:
    """Return the owner's current choices. Blocks; call it in a thread."""
    return current_choices(config, read_layout(config), read_recorded_choices(config) or Choices())


def record_choices(config: Config, choices: Choices) -> None:
    """Store the owner's choices. Without a chosen scheme, the planner may change the default that `config` has.

    Blocks, and raises the errors of `change_layout`.
    """
    if choices.fixed_scheme:
        change_layout(config, lambda old: replace(old, automatic=()))
    elif not read_layout(config).has_automatic_redundancy(config):
        change_layout(config, lambda old: replace(old, automatic=(configured_redundancy_scheme(config),)))
    if choices != read_recorded_choices(config):
        write_file(Path(config.base, CHOICES_FILE), msgspec.json.encode(choices), 0o600)


def record_changed_default(config: Config, settings: Mapping[str, object]) -> None:
    """Record the default in `config` as the owner's choice if the changed `settings` determine it. If they were
    removed, the planner decides the default again. Blocks, and raises the errors of `change_layout`."""
    if keys := settings.keys() & ({"coded"} if config.coded else {"coded", "copies"}):
        scheme = "" if all(settings[key] is None for key in keys) else configured_redundancy_scheme(config)
        record_choices(config, replace(read_choices(config), scheme=scheme))


def record_first_layout(config: Config, plan: Plan, *, is_finished: bool = True) -> None:
    """Store the plan with which a server was created. Its drives are in the order of the disks in `config`.

    Blocks, and raises the errors of `change_layout`.
    """
    disks = {one.folder: node.name for one, node in zip(plan.after.drives, config.chunkd, strict=True)}
    sizes = {disks[one.folder]: (one.total_bytes, one.other_bytes) for one in plan.after.drives}
    layout = ServerLayout(sizes=sizes).with_target(
        LayoutTarget.from_plan(plan, disks), is_automatic=not plan.after.choices.fixed_scheme
    )
    change_layout(config, lambda _: layout.with_target_reached() if is_finished else replace(layout, is_changing=False))
    record_choices(config, plan.after.choices)


def should_grow_to_three_copies(config: Config) -> bool:
    """Return whether this server should switch to three copies once additional hosts have joined.

    That is the case if it chose fewer copies automatically. Blocks; call it in a thread.
    """
    if config.copies >= COPIES or not config.is_server:
        return False
    return not (layout := read_layout(config)).drives or layout.has_automatic_redundancy(config)


def decode_layout(content: bytes) -> ServerLayout:
    """Parse the content of `layout.json`. Empty or invalid content yields a layout with no drives."""
    with suppress(*UNDECODABLE):
        return msgspec.json.decode(content, type=ServerLayout)
    return ServerLayout()


def read_layout(config: Config) -> ServerLayout:
    """Read `layout.json`, or return a layout with no drives if that fails. Blocks; call it in a thread."""
    with suppress(OSError):
        return decode_layout(Path(config.base, LAYOUT_FILE).read_bytes())
    return ServerLayout()


def change_layout(config: Config, change: Callable[[ServerLayout], ServerLayout]) -> ServerLayout:
    """Apply `change` to `layout.json` under its lock, and return the new layout. Blocks; call it in a thread.

    Raises Unavailable (ConfigInUse) if the lock is held, and Unavailable (NotStored) or OSError if the file cannot be
    written.
    """
    with lock_file_for_change(Path(config.base, f"{LAYOUT_FILE}.lock")):
        if (layout := change(before := read_layout(config))) != before:
            write_file(Path(config.base, LAYOUT_FILE), msgspec.json.encode(layout), 0o600)
    return layout
