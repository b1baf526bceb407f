"""Commands on the registry of node keys, and on the files that all hosts share."""

import msgspec

from cluster.node_keys.registry import Registry
from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.node_keys import NODE_KEYS_LEVEL, HostState, SharedFiles


class SetRegistry(Command[Done], frozen=True, tag="set_register"):
    """Replace the registry by its next revision, and forget the states of hosts whose keys it revokes.

    Refused: TrustChanged if another revision came first; InvalidArgument.
    """

    registry: Registry = msgspec.field(name="register")

    level_min, heavy, grows = NODE_KEYS_LEVEL, True, False


class SetSharedFiles(Command[Done], frozen=True, tag="set_shared_files"):
    """Replace the shared files by their next revision.

    Refused: TrustChanged if another revision came first, or unless the recipients are exactly those of the registry.
    """

    files: SharedFiles

    level_min, heavy, grows = NODE_KEYS_LEVEL, True, False


class SetHostState(Command[Done], frozen=True, tag="set_host_state"):
    """Refused: TrustChanged if the registry lacks the recipient."""

    state: HostState

    level_min, heavy, grows = NODE_KEYS_LEVEL, True, False


type NodeKeyCommand = SetRegistry | SetSharedFiles | SetHostState
