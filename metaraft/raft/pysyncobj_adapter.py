"""The adapter between PySyncObj and the Raft core. It removes the library's clock, files, sockets and use of pickle.

`syncobj` here is a private copy of the module `pysyncobj.syncobj`, so replacements in it affect only the core:
* The clock is set by each step.
* Any use of pickle raises an error.
* The journal is Trilith's own, and is passed in.
* The dump serializer, the poller and the name resolver do nothing, because there are no dumps and no sockets.

Source: PySyncObj 0.3.17. Importing this module fails with any other version, because private methods are overridden.
"""

import _socket
import importlib.util
import math
import socket
from types import ModuleType
from typing import TYPE_CHECKING, Any, NoReturn

from cluster.imports import import_libraries, lazy_imports
from cluster.limits import Timings
from metaraft.raft.log import BrokenInvariant, Log
from metaraft.raft.messages import Message, VoteResponse

# Avoids importing the `cryptography` package: PySyncObj needs it only for its own connections, which are not used.
import_libraries("pysyncobj.config", "pysyncobj.transport", "pysyncobj.win_inet_pton")

from pysyncobj.config import SyncObjConf  # noqa: E402 - must follow `import_libraries`
from pysyncobj.node import Node as Node  # noqa: E402, PLC0414 - exported
from pysyncobj.transport import Transport  # noqa: E402
from pysyncobj.version import VERSION  # noqa: E402

SUPPORTED_PYSYNCOBJ_VERSION = "0.3.17"

if VERSION != SUPPORTED_PYSYNCOBJ_VERSION:
    raise ImportError(
        f"pysyncobj {VERSION} is installed, but Trilith needs exactly {SUPPORTED_PYSYNCOBJ_VERSION} because it "
        "overrides private methods"
    )


# `pysyncobj.win_inet_pton` replaces `socket.inet_ntop` with a Windows version for the entire process. It was imported
# above, so that no later import can do that again. Restore the original.
socket.inet_ntop = _socket.inet_ntop


class Clock:
    """The clock that PySyncObj reads: the time of the current step.

    Each reading advances it by the smallest possible amount, so that no loop in the library waits forever for time to
    pass.
    """

    def __init__(self) -> None:
        self.now = 0.0

    def __call__(self) -> float:
        self.now = math.nextafter(self.now, math.inf)
        return self.now


class _NoPickle:
    """A replacement for the pickle module that raises on any use, because PySyncObj must never call pickle."""

    def __getattr__(self, name: str) -> NoReturn:
        raise BrokenInvariant(
            f"PySyncObj tried to call pickle.{name}, but data from the network or a disk must never be unpickled"
        )


class _NoOpStub:
    """A stub that replaces PySyncObj's dump serializer, poller and name resolver, none of which is needed."""

    def __init__(self, *_: object) -> None:
        pass

    def poll(self, *_: object) -> None:
        pass

    setTimeouts = setPreferredAddrFamily = poll  # noqa: N815 (the library's names)


clock = Clock()


def load_patched_syncobj(replaced: dict[str, Any]) -> ModuleType:
    """Load a private copy of `pysyncobj.syncobj`, and replace the given module attributes in it."""
    spec = importlib.util.find_spec("pysyncobj.syncobj")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    with lazy_imports():
        spec.loader.exec_module(module)
    for name, value in replaced.items():
        assert name in vars(module), name
        setattr(module, name, value)
    return module


if TYPE_CHECKING:
    from pysyncobj import syncobj as syncobj  # noqa: PLC0414 - exported
else:
    syncobj = load_patched_syncobj(
        {
            "monotonicTime": clock,
            "pickle": _NoPickle(),
            "createJournal": lambda journal: journal,
            "createPoller": _NoOpStub,
            "Serializer": _NoOpStub,
            "globalDnsResolver": _NoOpStub,
            "PIPE_NOTIFIER_ENABLED": False,
        }
    )


class PySyncObjJournal:
    """Adapts Trilith's journal to the interface that PySyncObj expects.

    `metaraft.raft.elections` overrides how PySyncObj reads the last entry.
    """

    def __init__(self, log: Log, applied: int) -> None:
        self._log = log
        self._applied = applied

    def __len__(self) -> int:
        return self._log.last_index - self._log.first_index + 1

    def add(self, command: bytes, index: int, term: int) -> None:
        """Append a new leader's no-op entry, stored as empty data. PySyncObj must not append any other entry."""
        if command != bytes([syncobj._COMMAND_TYPE.NO_OP]):
            raise BrokenInvariant(
                f"PySyncObj tried to append entry {index} of term {term}, but it may only append no-op entries"
            )
        self._log.add(index, term, b"")

    def setCurrentTerm(self, term: int, voted_for: int | None) -> None:  # noqa: N802 (the library's name)
        self._log.set_term(term, voted_for)

    def getCurrentTerm(self) -> int:  # noqa: N802 (the library's name)
        return self._log.term

    def getVotedForNodeId(self) -> int | None:  # noqa: N802 (the library's name)
        return self._log.voted_for

    def getRaftCommitIndex(self) -> int:  # noqa: N802 (the library's name)
        """Return the commit index with which PySyncObj starts: the applied index, which is the highest index known to
        be committed at startup."""
        return self._applied

    def onOneSecondTimer(self) -> None:  # noqa: N802 (the library's name)
        pass


class Outbox(Transport):
    """A PySyncObj transport that collects outgoing messages until the end of the step. It has no address and no
    socket."""

    def __init__(self) -> None:
        super().__init__(None, None, [])
        self.messages: list[tuple[int, Message]] = []
        self.requester = ""
        """The incarnation (the id of a member's data) of the peer whose message is being processed. Responses are
        addressed to it."""

    def queue_message(self, slot: int, message: Message) -> None:
        """Queue a message for the member in `slot`. It is sent after the step and its journal sync."""
        self.messages.append((slot, message))

    def send(self, node: Node, message: dict[str, Any]) -> bool:
        """Queue a vote that PySyncObj itself sends. Its vote requests are dropped, because `Elector` sends and repeats
        them."""
        match message:
            case {"type": "request_vote"}:
                pass
            case {"type": "response_vote", "term": term}:
                self.queue_message(node.id, VoteResponse(term, True, self.requester))
            case _:
                raise BrokenInvariant(f"PySyncObj tried to send an unsupported message of type {message.get('type')!r}")
        return True


def build_syncobj_conf(journal: PySyncObjJournal, timings: Timings) -> SyncObjConf:
    """Build PySyncObj's settings, with its own threads turned off. PySyncObj rejects timings that are inconsistent."""
    return SyncObjConf(
        autoTick=False,
        journalFile=journal,
        raftMinTimeout=timings.election_timeout_min_s,
        raftMaxTimeout=timings.election_timeout_max_s,
        appendEntriesPeriod=timings.heartbeat_s,
        leaderFallbackTimeout=timings.leader_fallback_s,
        connectionTimeout=timings.election_timeout_max_s,
    )
