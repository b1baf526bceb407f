"""Exactly-once commands, state time, feature levels, and entries that stop a member."""

from random import Random

import msgspec
import pytest

from cluster.feature_level import LEVEL
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.objects import Condition
from metaraft.protocol.commands.steward import RaiseLevel, Touch
from metaraft.protocol.queries.buckets import ListBuckets
from metaraft.protocol.results import BucketDone, Failed, ObjectDone
from metaraft.rows.results import EXPIRED_ROWS_PER_ENTRY
from metaraft.rows.schema import Kind
from metaraft.state.machine import RESULT_KEPT_MS, Machine, UnknownMeaning
from tests.metaraft.metadata import (
    COPIES,
    START_MS,
    Metadata,
    acks,
    batch,
    encode,
    envelope,
    error_code,
    error_of,
    key_of,
    put,
    put_chunks,
    results,
    with_bucket,
)


def result_rows(metadata: Metadata) -> int:
    return sum(key[0] == Kind.RESULTS for key, _ in metadata.rows.items())


def test_a_repeated_command_gets_the_first_result_and_has_no_second_effect() -> None:
    metadata = with_bucket()
    first = metadata.do(put("k"), key=key_of(77))
    metadata.do(put("k", b"other"))
    assert metadata.do(put("k"), key=key_of(77)) == first
    assert metadata.machine.revision() == 3


def test_a_command_repeated_within_one_entry_has_no_second_effect() -> None:
    metadata = with_bucket()
    command = envelope(put("k"), key_of(77), START_MS + 1000)
    first, second = metadata.enter([command, command])
    assert isinstance(first, ObjectDone)
    assert first == second


def test_results_are_kept_over_a_restart() -> None:
    metadata = with_bucket()
    first = metadata.do(put("k"), key=key_of(77))
    metadata.restart()
    assert metadata.do(put("k"), key=key_of(77)) == first


def test_refusals_are_kept_too() -> None:
    metadata = with_bucket()
    refusal = metadata.do(CreateBucket("b", "o", COPIES), key=key_of(77))
    assert isinstance(refusal, Failed)
    assert metadata.do(Touch(), key=key_of(77)) == refusal


def test_a_refusal_does_not_depend_on_the_unicode_version_of_python() -> None:
    metadata = with_bucket()
    key = "é \U0001fae9 \U0002ebf0"  # of different Unicode versions: `repr` escapes them or not
    metadata.do(put(key))
    refusal = metadata.do(put(key, condition=Condition(if_none_match=("*",))))
    assert error_code(refusal) == "PreconditionFailed"
    assert refusal.message.isascii()


def test_an_unavailable_command_may_be_retried_with_the_same_idempotency_key() -> None:
    metadata = with_bucket(disks=2)
    assert error_of(metadata.do(put_chunks("k", ["c"], acks(1)), key=key_of(77))) == ("unavailable", "PutAgain")
    assert isinstance(metadata.do(put_chunks("k", ["c"], acks(1, 2)), key=key_of(77)), ObjectDone)


def test_a_result_is_kept_a_minute_after_not_after_and_then_the_command_is_too_late() -> None:
    metadata = with_bucket()
    not_after = metadata.now_ms + 5_000
    first = metadata.do(put("k"), key=key_of(77), not_after_ms=not_after)
    metadata.now_ms = not_after + RESULT_KEPT_MS
    assert metadata.do(put("k"), key=key_of(77), not_after_ms=not_after) == first
    metadata.now_ms += 60_000
    assert error_code(metadata.do(put("k"), key=key_of(77), not_after_ms=not_after)) == "TooLate"


def test_a_command_is_in_time_until_not_after_inclusive() -> None:
    metadata = Metadata()
    assert isinstance(metadata.do(Touch(), not_after_ms=metadata.now_ms), Done)
    assert error_code(metadata.do(Touch(), not_after_ms=metadata.now_ms - 1)) == "TooLate"


def test_expired_results_are_deleted_faster_than_new_ones_are_added() -> None:
    metadata = Metadata(level=2)
    for _ in range(20):
        metadata.do(Touch())
    assert result_rows(metadata) == 20
    metadata.now_ms += 200_000
    for swept in range(1, 6):
        metadata.do(Touch())
        assert result_rows(metadata) == 20 - EXPIRED_ROWS_PER_ENTRY * swept + swept
    assert len(metadata.machine.results) == result_rows(metadata)


def test_the_results_of_an_entry_are_one_row() -> None:
    metadata = Metadata()
    metadata.enter([envelope(Touch(), key_of(number), START_MS + 1) for number in range(64)])
    assert result_rows(metadata) == 1
    assert len(metadata.machine.results) == 64


def test_entries_share_a_row_of_results_until_it_is_full_or_has_another_minute() -> None:
    metadata = Metadata()
    for _ in range(20):
        metadata.do(Touch())
    assert result_rows(metadata) == 1
    for _ in range(20):
        metadata.do(Touch())
    assert result_rows(metadata) == 2
    metadata.do(Touch(), not_after_ms=metadata.now_ms + 65_000)
    assert result_rows(metadata) == 3
    metadata.now_ms += 200_000
    metadata.do(Touch())
    assert result_rows(metadata) == len(metadata.machine.results) == 1


def test_an_expired_result_does_not_count_while_its_row_waits_to_be_deleted() -> None:
    metadata = with_bucket()
    for _ in range(500):
        metadata.do(Touch())
    first = metadata.do(put("k"), key=key_of(777))
    metadata.now_ms += 200_000
    second = metadata.do(put("k"), key=key_of(777))
    assert result_rows(metadata) > EXPIRED_ROWS_PER_ENTRY
    assert second != first
    for _ in range(5):
        assert metadata.do(put("k"), key=key_of(777)) == second
    assert result_rows(metadata) == 1


@pytest.mark.parametrize("level", [2, LEVEL])
@pytest.mark.exhaustive
def test_kept_results_do_not_depend_on_transactions_or_restarts(level: int) -> None:
    random = Random(level)
    one, many, now_ms = with_bucket(Metadata(level)), with_bucket(Metadata(level)), START_MS
    for number in range(600):
        now_ms += random.choices([0, 100, 20_000, 200_000], [50, 50, 3, 1])[0]
        key, not_after_ms = key_of(1000 + random.randint(number - 40, number)), now_ms + random.choice([5_000, 30_000])
        entry = batch(now_ms, [envelope(put("k"), key, not_after_ms)])
        assert one.machine.apply(entry) == many.machine.apply(entry)
        many.machine.flush()
        many.restart()
    one.machine.flush()
    assert one.rows.items() == many.rows.items()


def test_state_time_never_decreases() -> None:
    metadata = Metadata()
    metadata.do(Touch())
    metadata.now_ms -= 10_000
    made = metadata.do(CreateBucket("b", "o", COPIES), not_after_ms=START_MS + 1)
    assert isinstance(made, BucketDone)
    assert made.bucket.created_ms == metadata.machine.state_time_ms == START_MS


def test_invalid_idempotency_keys_and_a_not_after_too_far_ahead_are_refused() -> None:
    metadata = Metadata()
    short, far = metadata.enter(
        [envelope(Touch(), b"short", START_MS + 1), envelope(Touch(), key_of(1), START_MS + 10**12)]
    )
    assert isinstance(short, Failed)
    assert isinstance(far, Failed)
    assert short.code == far.code == "BadCommand"


def test_another_space_is_refused() -> None:
    metadata = Metadata()
    (refusal,) = metadata.enter([envelope(Touch(), key_of(1), START_MS, space=2)])
    assert error_code(refusal) == "NoSuchSpace"


def test_command_version_0_is_refused_and_an_unknown_one_stops_the_member() -> None:
    metadata = Metadata()
    (refusal,) = metadata.enter([envelope(Touch(), key_of(1), START_MS, version=0)])
    assert error_code(refusal) == "UnknownLevel"
    with pytest.raises(UnknownMeaning, match=f"version {LEVEL + 1}"):
        metadata.enter([envelope(Touch(), key_of(1), START_MS, version=LEVEL + 1)])


def test_a_feature_is_refused_until_its_level_is_reached() -> None:
    metadata = Metadata(level=1)
    in_europe = CreateBucket("b", "o", COPIES, region="eu-west-1")
    assert metadata.code(in_europe) == "UnknownLevel"
    metadata.do(RaiseLevel(2))
    made = metadata.do(in_europe)
    assert isinstance(made, BucketDone)
    assert made.bucket.region == "eu-west-1"


def test_a_command_with_a_newer_feature_than_its_version_stops_the_member() -> None:
    in_europe = CreateBucket("b", "o", COPIES, region="eu-west-1")
    with pytest.raises(UnknownMeaning, match="claims version 1"):
        Metadata().enter([envelope(in_europe, key_of(1), START_MS, version=1)])


def test_the_level_rises_by_one_and_an_unknown_level_stops_the_member() -> None:
    metadata = Metadata(level=1)
    assert isinstance(metadata.do(RaiseLevel(1)), Done)
    assert metadata.code(RaiseLevel(3)) == "UnknownLevel"
    assert metadata.code(RaiseLevel(0)) == "UnknownLevel"
    for level in range(2, LEVEL + 1):
        assert isinstance(metadata.do(RaiseLevel(level)), Done)
        assert metadata.machine.level == level
    with pytest.raises(UnknownMeaning, match=f"level {LEVEL + 1}"):
        metadata.do(RaiseLevel(LEVEL + 1))


@pytest.mark.parametrize(
    "entry",
    [
        b"\xc1",
        b"not a batch",
        encode(["no time", []]),
        batch(START_MS, [msgspec.Raw(encode("no envelope"))]),
        batch(START_MS, [msgspec.Raw(encode([1, 1, key_of(1), START_MS, {"type": "erase_all"}]))]),
    ],
)
def test_an_invalid_entry_stops_the_member(entry: bytes) -> None:
    with pytest.raises(UnknownMeaning):
        Metadata().machine.apply(entry)


def test_rows_do_not_depend_on_how_entries_are_grouped_into_transactions() -> None:
    entries = [
        batch(START_MS + number, [envelope(put(f"k{number % 3}"), key_of(number), START_MS + 100)])
        for number in range(10)
    ]
    one, many = with_bucket(), with_bucket()
    together = [result for entry in entries for result in results(one.machine.apply(entry))]
    one.machine.flush()
    apart = []
    for entry in entries:
        apart += results(many.machine.apply(entry))
        many.machine.flush()
        many.machine = Machine(many.rows)
    assert together == apart
    assert one.rows.items() == many.rows.items()
    assert one.rows.set_hash == many.rows.set_hash


def test_touch_changes_only_time_and_results() -> None:
    metadata = with_bucket()
    before = metadata.facts()
    assert metadata.do(Touch(b"padding")) == Done(1)
    assert metadata.facts() == before
    assert metadata.ask(ListBuckets()) == with_bucket().ask(ListBuckets())
