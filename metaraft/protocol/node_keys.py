"""Data types for the files that all hosts share, and for each host's progress in applying them. They require feature
level 3.

A client reads the registry or the shared files, modifies them, and commits the complete value with the next revision.
The shared files are encrypted, so members cannot read them.
"""

import msgspec

NODE_KEYS_LEVEL = 3


class SharedFiles(msgspec.Struct, frozen=True, array_like=True):
    """The encrypted files that all hosts share. `versions` maps the name of each item to the revision at which it last
    changed.

    `sealed` has the items, encrypted with a key that is new at each revision. `wrapped` maps each recipient's public
    key to that key, encrypted for the recipient.
    """

    revision: int = 0
    versions: dict[str, int] = {}
    sealed: bytes = b""
    wrapped: dict[bytes, bytes] = {}


class HostState(msgspec.Struct, frozen=True, array_like=True):
    """A host's report of which shared files it has applied. `recipient` is the host's public key.

    `versions` has the versions of the items that the host has applied. `differing` lists the items that were changed on
    the host afterwards. `problem` is the reason why it cannot apply an item. `needs_restart` means that some of its
    processes still use earlier settings. `foreign_keys` lists the nodes of other hosts whose private keys this host
    has.
    """

    recipient: bytes
    versions: dict[str, int] = {}
    differing: tuple[str, ...] = ()
    problem: str = ""
    needs_restart: bool = False
    foreign_keys: tuple[str, ...] = ()
