"""The records of standbys, and the messages with which a standby reads the log (`docs/internals/consensus.md`)."""

import hmac
from typing import ClassVar

import msgspec
from blake3 import blake3

from cluster.errors import Refused
from metaraft.protocol.messages import Method, SetHashAtIndex
from metaraft.raft.history import Landmark
from metaraft.raft.log import Entry

STANDBY_LEVEL = 7

HANDOVER_LEVEL = 8
"""The feature level from which a standby can lift its own fence."""

WAITING_REASON = "this site has started, and waits for its standbys, because one of them may have replaced it"

STANDBYS_MAX = 8
"""The maximum number of standbys of a cluster. Each one reads all new content once."""

HOLD_MS = 2 * 86_400_000
"""How long after a standby's last stored report the cluster keeps garbage and log entries for it. An idle cluster
stores one report a day."""


class StandbyReport(msgspec.Struct, frozen=True, array_like=True):
    """The state of a standby.

    * It needs the log after the entry `index`, and the chunks that were referenced at `revision` or later.
    * It has all changes up to the date `complete_ms` of the primary's wall clock. That is 0 until its first copy is
      complete.
    * `behind_bytes` is the size of the content and metadata that it knows to be missing.
    * `level` is the highest feature level that its release supports.
    """

    index: int = 0
    revision: int = 0
    complete_ms: int = 0
    behind_bytes: int = 0
    is_copying: bool = True
    missing_chunks: int = 0
    problem: str = ""
    level: int = STANDBY_LEVEL


class StandbyLag(msgspec.Struct, frozen=True, array_like=True):
    """The age of a standby's state on its monotonic clock. Unless it `is_known`, `seconds` is the time since the
    standby's start."""

    seconds: float
    is_known: bool


class Standby(msgspec.Struct, frozen=True, array_like=True):
    """A registered standby.

    `digest` is the hash of the token's secret until the standby has enrolled, and then that of the standby's own
    secret. The cluster's keys are encrypted for the public key `recipient`. A `bytes_per_s` of 0 means no limit.
    `reported_ms` is the state time of `report`.

    `handover` is the number of the standby's latest attempt at a promotion. `is_handing_over` means that this attempt
    has fenced the cluster, and has neither finished nor been given up.
    """

    name: str
    digest: bytes
    created_ms: int
    bytes_per_s: int = 0
    recipient: bytes = b""
    report: StandbyReport | None = None
    reported_ms: int = 0
    handover: int = 0
    is_handing_over: bool = False

    added: ClassVar = {"handover": 8, "is_handing_over": 8}

    @property
    def can_be_promoted(self) -> bool:
        return self.report is not None and self.report.complete_ms > 0


class Predecessor(msgspec.Struct, frozen=True, array_like=True):
    """The primary that a promoted standby has replaced, and the last entry of its log that the standby had applied.
    `was_fenced` means that the primary had stopped accepting writes by that entry. `landmarks` identify the history
    up to that entry."""

    cluster_id: str
    index: int
    term: int
    was_fenced: bool
    landmarks: tuple[Landmark, ...] = ()


class LogRequest(msgspec.Struct, frozen=True, array_like=True):
    """A standby's request for up to `bytes_max` of the committed entries that follow the entry `after`.

    The API process sets `is_plain` if the request has crossed the network without encryption. A standby of version
    0.5.0 sends no `lag`.
    """

    report: StandbyReport
    after: Landmark
    bytes_max: int
    is_plain: bool = False
    lag: StandbyLag | None = None


class LogPage(msgspec.Struct, frozen=True, array_like=True):
    """The response to a `LogRequest`.

    `entries` is None if the log does not reach back far enough. `left_bytes` is the size of the log after this page.
    `landmarks` and `hashes` let the standby verify that it has the same history and the same rows.
    """

    entries: list[Entry] | None
    left_bytes: int
    landmarks: tuple[Landmark, ...]
    hashes: tuple[SetHashAtIndex, ...]


class RelayedCall(msgspec.Struct, frozen=True, array_like=True):
    """Body of STANDBY: a call that an API process makes for the standby with this credential.

    `method` is STANDBY for a `LogRequest`, or one of the methods that transfer a snapshot.
    """

    credential: str
    method: Method
    body: bytes


class StandbyContacts(msgspec.Struct, frozen=True, array_like=True):
    """Response to STANDBY_CONTACTS: for how long the member has been the leader, and the last report that it has
    received from each standby, with its age in seconds. `plain` names those whose link is not encrypted."""

    leading_s: float
    reports: dict[str, tuple[float, StandbyReport]]
    plain: tuple[str, ...] = ()
    lags: dict[str, StandbyLag | None] = {}


def holding_reports(standbys: tuple[Standby, ...], state_time_ms: int) -> list[StandbyReport]:
    """Return the reports of the standbys for which the cluster keeps garbage and log entries."""
    return [one.report for one in standbys if one.report and state_time_ms < one.reported_ms + HOLD_MS]


def hash_standby_secret(secret: str) -> bytes:
    return blake3(secret.encode(), derive_key_context="trilith 2027 standby secret v1").digest()


def authenticate_standby(standbys: tuple[Standby, ...], credential: str, *, is_token: bool = False) -> Standby:
    """Return the standby with the credential `NAME:SECRET`. With `is_token`, the secret must be that of an unused
    token.

    Raises Refused (InvalidStandbyToken) if there is no such standby.
    """
    name, _, secret = credential.partition(":")
    digest = hash_standby_secret(secret)
    for one in standbys:
        if one.name == name and hmac.compare_digest(one.digest, digest) and is_token != bool(one.recipient):
            return one
    raise invalid_standby_token_error()


def invalid_standby_token_error() -> Refused:
    cause = "the token was used already, or the standby was removed"
    return Refused("InvalidStandbyToken", f"{cause}; `trilith standby add NAME` at the primary prints a new token")
