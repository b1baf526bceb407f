"""The layout of `trilith server`: its default protection, and what it remembers while it gains or loses a drive.

A **default** is the scheme of new buckets as a text: a number of copies such as `3`, or a coding such as `2+2`.
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import msgspec

from cluster.config import Config
from cluster.disk import write_file
from cluster.errors import UNDECODABLE
from cluster.host_files import LAYOUT_FILE
from cluster.local.sections import locked_for_change

MEMBERS = 3
"""A server with three or more drives runs three metadata members, each on a drive of its own. A server with one or two
drives runs one member."""

COPIES = 3
"""The most copies that a server chooses by itself. Three hosts need that many to survive the loss of one."""

_WIDTH_MAX = 16
_TWO_PARITIES_MAX = 8
"""Up to this number of drives, objects survive the loss of two. A larger server survives three."""


class ServerLayout(msgspec.Struct, frozen=True, omit_defaults=True):
    """The content of `LAYOUT_FILE`."""

    drives: int = 0
    """The number of drives to which the members and the default were last fitted."""
    automatic: tuple[str, ...] = ()
    """The defaults that the server has chosen itself, the present one last. Empty if the owner has chosen."""
    is_changing: bool = False
    leaving: tuple[str, ...] = ()
    """The nodes of the folder that is being taken out."""
    retired: tuple[str, ...] = ()
    """The folders that were taken out, or are leaving. The server does not take one back unless it is empty."""

    def follows(self, config: Config) -> bool:
        """Whether the default changes with the number of drives."""
        default = default_of(config)
        return bool(self.automatic) and default in (*self.automatic, default_for(self.drives))


def default_for(drives: int, parity: int = 0) -> str:
    """The default of a new server. From four drives on it is a coding over all drives, with at least this `parity`
    as far as that fits. MinIO has two parity drives of four or five, three of six or seven, and four of more."""
    if drives <= COPIES:
        return str(drives)
    width = min(drives, _WIDTH_MAX)
    parity = min(max(parity, 2 if drives <= _TWO_PARITIES_MAX else 3), width // 2)
    return f"{width - parity}+{parity}"


def default_of(config: Config) -> str:
    return config.coded or str(config.copies)


def parity_of(default: str) -> int:
    """The number of parity fragments; 0 for replicas."""
    return int(default.partition("+")[2] or 0)


def settings_of(default: str) -> dict[str, int | str]:
    """The values of the settings `copies` and `coded` for a default."""
    return {"copies": COPIES, "coded": default} if "+" in default else {"copies": int(default), "coded": ""}


def assumed_layout(config: Config, drives: int) -> ServerLayout:
    """The layout of a server that has no file yet. Its default counts as the owner's choice, unless a release or a
    takeover has given that default to servers of this size."""
    default = default_of(config)
    usual = str(min(drives, COPIES)), default_for(drives, parity_of(default))
    is_automatic = default in usual or (bool(config.takeover) and "+" in default)
    return ServerLayout(drives, (default,) * is_automatic)


def awaits_copies(config: Config) -> bool:
    """Whether this host is a server that has chosen fewer than three copies by itself, and so is to get three when
    additional hosts have joined. Blocking."""
    if config.copies >= COPIES or not config.is_server:
        return False
    return not (layout := read_layout(config)).drives or layout.follows(config)


def decode_layout(content: bytes) -> ServerLayout:
    """A file that is missing or not valid gives a layout without drives."""
    with suppress(*UNDECODABLE):
        return msgspec.json.decode(content, type=ServerLayout)
    return ServerLayout()


def read_layout(config: Config) -> ServerLayout:
    """Blocking."""
    with suppress(OSError):
        return decode_layout(Path(config.base, LAYOUT_FILE).read_bytes())
    return ServerLayout()


def change_layout(config: Config, change: Callable[[ServerLayout], ServerLayout]) -> ServerLayout:
    """Store and return a changed layout. Blocking. Raises Unavailable (ConfigInUse, NotStored), OSError."""
    with locked_for_change(Path(config.base, f"{LAYOUT_FILE}.lock")):
        if (layout := change(before := read_layout(config))) != before:
            write_file(Path(config.base, LAYOUT_FILE), msgspec.json.encode(layout), 0o600)
    return layout
