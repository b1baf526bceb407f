"""The files that all hosts share, and what each host has done with them. Members below level 3 lack them.

A client reads the registry or the shared files, changes them, and commits the whole with the next revision. Members
cannot read the shared files.
"""

import msgspec

NODE_KEYS_LEVEL = 3


class SharedFiles(msgspec.Struct, frozen=True, array_like=True):
    """What all hosts need. `versions` has, by the name of each item, the revision at which it last changed.

    `sealed` has the items under a key that is new at each revision. `wrapped` has that key for each recipient, by the
    recipient's public key.
    """

    revision: int = 0
    versions: dict[str, int] = {}
    sealed: bytes = b""
    wrapped: dict[bytes, bytes] = {}


class HostState(msgspec.Struct, frozen=True, array_like=True):
    """What the host with the public key `recipient` has done with the shared files.

    `versions` are those that it has applied. `differing` names the items that were changed on the host afterwards.
    `problem` says why it cannot apply an item. `needs_restart`: some of its processes use earlier settings.
    `foreign_keys` names the nodes of other hosts whose private keys it has.
    """

    recipient: bytes
    versions: dict[str, int] = {}
    differing: tuple[str, ...] = ()
    problem: str = ""
    needs_restart: bool = False
    foreign_keys: tuple[str, ...] = ()
