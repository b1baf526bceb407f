"""The layout of `trilith server`: its default redundancy, and the state that it keeps while adding or removing a drive.

A **default** is the redundancy scheme of new buckets as a string: a number of copies such as `3`, or an erasure coding
such as `2+2`.
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Literal

import msgspec

from cluster.config import Config
from cluster.disk import write_file
from cluster.errors import UNDECODABLE
from cluster.host_files import LAYOUT_FILE
from cluster.local.sections import lock_file_for_change

MEMBERS = 3
"""The number of metadata members of a server with three or more drives. Each member is on a separate drive.

A server with one or two drives runs one member.
"""

COPIES = 3
"""The highest number of copies that a server chooses automatically. Three hosts need three to survive losing one."""

_WIDTH_MAX = 16
_TWO_PARITIES_MAX = 8
"""The largest number of drives for which the default has two parity fragments. A larger server gets three."""

type CancelRequest = Literal["", "growth", "removal"]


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

    @property
    def previous_drives(self) -> int:
        """The number of drives before any change in progress."""
        return len(self.previous_disks) or self.drives

    def has_automatic_redundancy(self, config: Config) -> bool:
        """Return whether the default redundancy is adjusted automatically when the number of drives changes."""
        default = configured_redundancy_scheme(config)
        return bool(self.automatic) and default in (*self.automatic, default_redundancy_for_drives(self.drives))


def default_redundancy_for_drives(drives: int, parity: int = 0) -> str:
    """Return the default redundancy scheme for a new server with this many drives.

    With four or more drives, it is erasure coding across all drives, with at least `parity` parity fragments if they
    fit. For comparison, MinIO uses two parity drives out of four or five, three out of six or seven, and four out of
    more.
    """
    if drives <= COPIES:
        return str(drives)
    width = min(drives, _WIDTH_MAX)
    parity = min(max(parity, 2 if drives <= _TWO_PARITIES_MAX else 3), width // 2)
    return f"{width - parity}+{parity}"


def configured_redundancy_scheme(config: Config) -> str:
    return config.coded or str(config.copies)


def parity_fragments_of(default: str) -> int:
    """Return the number of parity fragments of a redundancy scheme, which is 0 for plain replicas."""
    return int(default.partition("+")[2] or 0)


def settings_for_redundancy_scheme(default: str) -> dict[str, int | str]:
    """Return the values of the settings `copies` and `coded` that select a redundancy scheme."""
    return {"copies": COPIES, "coded": default} if "+" in default else {"copies": int(default), "coded": ""}


def infer_server_layout(config: Config, drives: int) -> ServerLayout:
    """Infer the layout of a server that has no `layout.json` yet.

    Its redundancy scheme counts as the operator's choice, unless some release, or an import of MinIO's folders, would
    have chosen that scheme automatically for a server of this size.
    """
    default = configured_redundancy_scheme(config)
    usual = str(min(drives, COPIES)), default_redundancy_for_drives(drives, parity_fragments_of(default))
    is_automatic = default in usual or (bool(config.takeover) and "+" in default)
    return ServerLayout(drives, (default,) * is_automatic)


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
