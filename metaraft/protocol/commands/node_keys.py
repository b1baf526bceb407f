"""Commands on the registry of the nodes' public keys, and on the key and settings files that all hosts share."""

import msgspec

from cluster.node_keys.registry import Registry
from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.node_keys import NODE_KEYS_LEVEL, HostState, SharedFiles


class SetRegistry(Command[Done], frozen=True, tag="set_register"):
    """Replace the registry of node keys with its next revision, and delete the stored states of the hosts whose keys it
    revokes.

    Refused: TrustChanged if another update was committed first; InvalidArgument.
    """

    registry: Registry = msgspec.field(name="register")

    level_min, heavy, grows = NODE_KEYS_LEVEL, True, False


class SetSharedFiles(Command[Done], frozen=True, tag="set_shared_files"):
    """Replace the encrypted files that all hosts share with their next revision.

    Refused: TrustChanged if another update was committed first, or if the host keys for which the files are encrypted
    (their recipients) differ from those in the node key registry.
    """

    files: SharedFiles

    level_min, heavy, grows = NODE_KEYS_LEVEL, True, False


class SetHostState(Command[Done], frozen=True, tag="set_host_state"):
    """Store a host's report of which shared files it has applied. Refused: TrustChanged if the registry does not list
    the host's public key (`recipient`)."""

    state: HostState

    level_min, heavy, grows = NODE_KEYS_LEVEL, True, False


type NodeKeyCommand = SetRegistry | SetSharedFiles | SetHostState
