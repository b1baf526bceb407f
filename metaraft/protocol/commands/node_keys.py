"""Commands on the registry of node keys, and on the files that all hosts share."""

from cluster.node_keys.registry import Register
from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.node_keys import TRUST_LEVEL, HostState, SharedFiles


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


type TrustCommand = SetRegister | SetSharedFiles | SetHostState
