"""When a retention ends, and which date a default gives. The simulator checks the other rules after every command."""

import pytest

from api.runtime.http.timestamps import parse_iso_ms
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.locks import SetBucketLock, SetLegalHold, SetRetention
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.locks import DAY_MS, RETAIN_UNTIL_MS_MAX, BucketLock, DefaultRetention, Retention
from metaraft.protocol.model import VersionSelector
from tests.metaraft.metadata import COPIES, START_MS, Metadata, put


def test_a_retention_holds_across_a_restart_and_ends_at_its_millisecond() -> None:
    meta = Metadata()
    meta.do(CreateBucket("b", "", COPIES, lock=BucketLock(DefaultRetention("COMPLIANCE", days=1))))
    delete = DeleteObject("b", "k", which=VersionSelector(meta.do(put("k")).revision), bypass=True)
    meta.do(SetBucketLock("b", BucketLock()))
    meta.restart()
    meta.now_ms = START_MS + DAY_MS - 1
    assert meta.code(delete) == meta.code(SetRetention("b", "k", None, bypass=True)) == "ObjectLocked"
    meta.now_ms += 1
    assert meta.do(delete).existed


def test_apply_refuses_a_lock_that_the_api_would_not_send() -> None:
    meta = Metadata()
    meta.do(CreateBucket("plain", "", COPIES))
    meta.do(CreateBucket("b", "", COPIES, lock=BucketLock()))
    assert meta.code(SetLegalHold("plain", "k", hold=True)) == "NoObjectLock"
    assert (
        meta.code(SetRetention("b", "k", Retention("GOVERNANCE", RETAIN_UNTIL_MS_MAX + 1))) == "InvalidRetentionPeriod"
    )
    assert meta.code(SetBucketLock("b", BucketLock(DefaultRetention("GOVERNANCE", 1, 1)))) == "InvalidRetentionPeriod"


@pytest.mark.parametrize(
    ("start", "years", "end"),
    [
        ("2027-03-05T10:00", 7, "2034-03-05T10:00"),
        ("2028-02-29", 1, "2029-03-01"),
        ("2028-02-29", 4, "2032-02-29"),
        ("9999-01-01", 100, "9999-12-31T23:59:59.999"),
    ],
)
def test_the_years_of_a_default_are_calendar_years(start: str, years: int, end: str) -> None:
    assert DefaultRetention("GOVERNANCE", years=years).retention_starting_at_time(
        parse_iso_ms(start)
    ).until_ms == parse_iso_ms(end)
