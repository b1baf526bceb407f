"""The values, commands and the query of the register and of the shared files. Members below level 3 lack them.

A client reads the register or the shared files, changes them, and commits the whole with the next revision. Members
cannot read the shared files.
"""

import msgspec

from cluster.trust.register import Register
from metaraft.protocol.command_and_query import Command, Done, Query

TRUST_LEVEL = 3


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


class SetRegister(Command[Done], frozen=True, tag="set_register"):
    """Replace the register by its next revision, and forget the states of hosts whose keys it withdraws.

    Refused: TrustChanged if another revision came first; InvalidArgument.
    """

    register: Register

    level_min, heavy, grows = TRUST_LEVEL, True, False


class SetSharedFiles(Command[Done], frozen=True, tag="set_shared_files"):
    """Replace the shared files by their next revision.

    Refused: TrustChanged if another revision came first, or unless the recipients are exactly those of the register.
    """

    files: SharedFiles

    level_min, heavy, grows = TRUST_LEVEL, True, False


class SetHostState(Command[Done], frozen=True, tag="set_host_state"):
    """Refused: TrustChanged if the register lacks the recipient."""

    state: HostState

    level_min, heavy, grows = TRUST_LEVEL, True, False


class TrustFound(msgspec.Struct, frozen=True, tag="trust_found"):
    """`level` is the cluster's feature level. `register` is None if the client knows it. `version` changes
    with all the rest; if it is that of the query, the files and hosts are left out too."""

    level: int
    register: Register | None
    files: SharedFiles
    hosts: tuple[HostState, ...]
    version: int = 0


class GetTrust(Query[TrustFound], frozen=True, tag="get_trust"):
    """The register, the shared files and the states of the hosts. `known` is the signature of the client's register.
    `version` is that of an earlier response with this register, or 0."""

    known: bytes = b""
    version: int = 0


type TrustCommand = SetRegister | SetSharedFiles | SetHostState
