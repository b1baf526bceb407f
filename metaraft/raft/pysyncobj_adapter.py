"""PySyncObj without its clock, randomness, files, sockets and pickle: the adapter between the library and the core.

`syncobj` here is a private copy of the module `pysyncobj.syncobj`, so replacements in it affect the core only. Replaced
are the clock (set by each step), pickle (raises), the journal (ours is passed in), and the dump serializer, the poller
and the name resolver (do nothing: there are no dumps and no sockets).

Source: PySyncObj 0.3.17; another version is refused at import, because private methods are overridden.
"""

import _socket
import importlib.util
import math
import socket
from types import ModuleType
from typing import TYPE_CHECKING, Any, NoReturn

from cluster import import_with
from cluster.limits import Timings
from metaraft.raft.log import BrokenInvariant, Log
from metaraft.raft.messages import Message, VoteResponse

import_with({"cryptography.fernet": None}, "pysyncobj")  # only for the library's own connections, which are not used

from pysyncobj.config import SyncObjConf  # noqa: E402 - after that import
from pysyncobj.node import Node as Node  # noqa: E402, PLC0414 - exported
from pysyncobj.transport import Transport  # noqa: E402
from pysyncobj.version import VERSION  # noqa: E402

VERSION_KNOWN = "0.3.17"

if VERSION != VERSION_KNOWN:
    raise ImportError(f"pysyncobj is {VERSION}; the core overrides private methods and needs {VERSION_KNOWN}")


# Importing the library replaces this function by one for Windows, for the whole process.
socket.inet_ntop = _socket.inet_ntop


class Clock:
    """The library's clock: the time of the step, advanced by the smallest possible amount at each reading so that no
    loop hangs."""

    def __init__(self) -> None:
        self.now = 0.0

    def __call__(self) -> float:
        self.now = math.nextafter(self.now, math.inf)
        return self.now


class _NoPickle:
    """Replaces pickle: reaching it is a bug."""

    def __getattr__(self, name: str) -> NoReturn:
        raise BrokenInvariant(f"pickle.{name} was called; nothing from a network or a disk is ever unpickled")


class _Nothing:
    """Replaces the dump serializer, the poller and the name resolver, which have nothing to do."""

    def __init__(self, *_: object) -> None:
        pass

    def poll(self, *_: object) -> None:
        pass

    setTimeouts = setPreferredAddrFamily = poll  # noqa: N815 (the library's names)


clock = Clock()


def private_copy(replaced: dict[str, Any]) -> ModuleType:
    """A new copy of the library's main module, with some of its names replaced."""
    spec = importlib.util.find_spec("pysyncobj.syncobj")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    for name, value in replaced.items():
        assert hasattr(module, name), name
        setattr(module, name, value)
    return module


if TYPE_CHECKING:
    from pysyncobj import syncobj as syncobj  # noqa: PLC0414 - exported
else:
    syncobj = private_copy(
        {
            "monotonicTime": clock,
            "pickle": _NoPickle(),
            "createJournal": lambda journal: journal,
            "createPoller": _Nothing,
            "Serializer": _Nothing,
            "globalDnsResolver": _Nothing,
            "PIPE_NOTIFIER_ENABLED": False,
        }
    )


class LibraryJournal:
    """The journal's interface to the library. (`metaraft.raft.elections` overrides how the library reads the last
    entry.)"""

    def __init__(self, log: Log, applied: int) -> None:
        self._log = log
        self._applied = applied

    def __len__(self) -> int:
        return self._log.last_index - self._log.first_index + 1

    def add(self, command: bytes, index: int, term: int) -> None:
        """Only the library's own no-op is added here; it is stored as empty data."""
        if command != bytes([syncobj._COMMAND_TYPE.NO_OP]):
            raise BrokenInvariant(f"the library itself adds the entry {index} of term {term}, which is no no-op")
        self._log.add(index, term, b"")

    def setCurrentTerm(self, term: int, voted_for: int | None) -> None:  # noqa: N802 (the library's name)
        self._log.set_term(term, voted_for)

    def getCurrentTerm(self) -> int:  # noqa: N802 (the library's name)
        return self._log.term

    def getVotedForNodeId(self) -> int | None:  # noqa: N802 (the library's name)
        return self._log.voted_for

    def getRaftCommitIndex(self) -> int:  # noqa: N802 (the library's name)
        """At a start the applied index is the highest one known to be committed."""
        return self._applied

    def onOneSecondTimer(self) -> None:  # noqa: N802 (the library's name)
        pass


class Outbox(Transport):
    """The library's transport: collects messages until the end of the step. It has no address and no socket."""

    def __init__(self) -> None:
        super().__init__(None, None, [])
        self.messages: list[tuple[int, Message]] = []
        self.requester = ""
        """The incarnation whose message is being processed."""

    def post(self, slot: int, message: Message) -> None:
        """Send after the step and its sync."""
        self.messages.append((slot, message))

    def send(self, node: Node, message: dict[str, Any]) -> bool:
        """Send a message of the library itself: a vote. (Vote requests are sent, and repeated, by `Elector`.)"""
        match message:
            case {"type": "request_vote"}:
                pass
            case {"type": "response_vote", "term": term}:
                self.post(node.id, VoteResponse(term, True, self.requester))
            case _:
                raise BrokenInvariant(f"the library sends a {message.get('type')!r}, which the core does not use")
        return True


def configuration(journal: LibraryJournal, timings: Timings) -> SyncObjConf:
    """The library's settings, without threads of its own. (It refuses timings that do not fit together.)"""
    return SyncObjConf(
        autoTick=False,
        journalFile=journal,
        raftMinTimeout=timings.election_timeout_min_s,
        raftMaxTimeout=timings.election_timeout_max_s,
        appendEntriesPeriod=timings.heartbeat_s,
        leaderFallbackTimeout=timings.leader_fallback_s,
        connectionTimeout=timings.election_timeout_max_s,
    )
