"""The replication progress of versions and of links (a bucket and one of its targets), as clients and operators see
it."""

import time

import msgspec

from api.runtime.http.timestamps import iso_time
from cluster.text import plural
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.model import Bucket, Version
from metaraft.protocol.queries.replication import LinksFound, ListLinks
from metaraft.protocol.replication import INFORMATIONAL_DIFFERENCE_KINDS, Link, Verification


class VerificationState(msgspec.Struct, frozen=True):
    """The latest verification, which compares a bucket with its replication target.

    `time` is the start time while the verification is `running`, and afterwards the end time. `cause` is set if the
    cluster started the verification automatically. `found` counts the mismatches of each kind, and `differences` counts
    only the mismatches that are faulty replicas. After a verification has `repaired` versions, it compares again, so
    the final counts show what remains.
    """

    running: bool
    time: str
    read: bool
    repair: bool
    cause: str
    checked: int
    checked_bytes: int
    differences: int
    found: dict[str, int]
    repaired: int


class LinkState(msgspec.Struct, frozen=True):
    """The state of the replication of one bucket to one target.

    `waiting` versions with a total of `waiting_bytes` have not reached the target yet, and the oldest has waited for
    `lag_s` seconds. `failed` of them have failed and will be retried. More may be found while `searching` for existing
    versions is true. `unsendable` versions could not be sent because of their encryption or of a later write at the
    target, and `left_out` of them still exist without a replica. `error` explains why the target cannot be used. While
    `checking` is true, `error` and `failed` may be outdated. While `disabled` is true, no rule sends new versions to
    the target.
    """

    bucket: str
    target: str
    waiting: int
    waiting_bytes: int
    lag_s: float
    failed: int
    searching: bool
    sent: int
    sent_bytes: int
    unsendable: int
    error: str
    left_out: int = 0
    checking: bool = False
    verification: VerificationState | None = None
    disabled: bool = False

    @property
    def differences(self) -> int:
        return 0 if self.verification is None else self.verification.differences

    @property
    def is_verifying(self) -> bool:
        return self.verification is not None and self.verification.running

    @property
    def is_verifying_suspect_replicas(self) -> bool:
        """Whether the bucket is being compared with its replication target because replicas there may be missing or
        wrong."""
        one = self.verification
        return one is not None and one.running and bool(one.cause or one.repair or one.repaired)

    @property
    def problem_descriptions(self) -> list[str]:
        """Short descriptions of the problems, other than lag, that keep the target from being up to date."""
        phrases = [f"{self.failed:,} failed"] if self.failed else []
        if self.disabled:
            phrases.append("all rules are disabled")
        if self.left_out:
            phrases.append(f"{plural(self.left_out, 'version')} left out")
        if self.verification is not None and self.verification.running:
            cause = self.verification.cause and f" because {self.verification.cause}"
            phrases.append(f"verifying{cause}, {self.verification.checked:,} compared")
        return [*phrases, plural(self.differences, "difference")] if self.differences else phrases


def replication_link_states(found: LinksFound) -> list[LinkState]:
    """Return the replication state of each pair of bucket and target that a rule still uses, sorted by bucket and
    target."""
    states = [replication_link_state(link, since_ms, found) for link, since_ms in found.links if not link.removed]
    return sorted(states, key=lambda state: (state.bucket, state.target))


def replication_link_state(link: Link, since_ms: int | None, found: LinksFound) -> LinkState:
    """Return the state of the replication of one bucket to one target. `since_ms` is the time since which its oldest
    pending version has been waiting, and `found` is the response that lists the link."""
    return LinkState(
        bucket=link.bucket,
        target=link.target,
        waiting=link.waiting,
        waiting_bytes=link.waiting_bytes,
        lag_s=0.0 if since_ms is None else max(0.0, round(time.time() - since_ms / 1000, 3)),
        failed=link.failed,
        searching=link.scan is not None,
        sent=link.sent,
        sent_bytes=link.sent_bytes,
        unsendable=link.unsendable,
        error=link.error,
        left_out=max(0, link.unsendable - link.settled),
        checking=link.asked > 0,
        verification=None if link.verification is None else _verification_state(link.verification),
        disabled=link.link_id in found.disabled,
    )


def _verification_state(one: Verification) -> VerificationState:
    return VerificationState(
        running=one.position is not None,
        time=iso_time(one.date_ms),
        read=one.reads,
        repair=one.repairs,
        cause=one.cause,
        checked=one.checked,
        checked_bytes=one.checked_bytes,
        differences=sum(count for kind, count in one.found.items() if kind not in INFORMATIONAL_DIFFERENCE_KINDS),
        found={str(kind): count for kind, count in one.found.items()},
        repaired=one.repaired,
    )


async def read_replication_progress(meta: MetaCalls) -> LinksFound:
    """Return the replication progress of every bucket to each of its targets. Raises Unavailable if the metadata cannot
    be read."""
    return await meta.read(ListLinks())


def replication_status(bucket: Bucket, version: Version) -> str | None:
    """Return S3's replication status of a version, combined over all its targets, or None if the version is not
    replicated."""
    if version.replicas is None:
        return None
    if version.origin.source:
        return "REPLICA"
    states = {
        one.state for one in version.replicas.deliveries if one.link in bucket.replication or one.state == "completed"
    }
    return next((state.upper() for state in ("failed", "pending", "completed") if state in states), None)
