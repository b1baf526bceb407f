"""Targets in the state machine."""

from msgspec.structs import replace

from metaraft.protocol.commands.feeds import SetSubscriptions
from metaraft.protocol.commands.targets import RemoveTarget, SetTarget
from metaraft.protocol.feed import Subscriber
from metaraft.protocol.queries.feeds import GetFeed
from metaraft.protocol.queries.targets import GetTarget, ListTargets
from metaraft.protocol.targets import TARGETS_MAX, Target
from tests.metaraft.metadata import put, with_bucket

HOOK = Target("hook", "webhook", "http://a/")


def test_a_target_is_replaced_only_as_it_was_read_and_keeps_its_cursors():
    metadata = with_bucket()
    metadata.do(SetTarget(HOOK))
    metadata.do(SetSubscriptions("b", (Subscriber("hook"),)))
    metadata.do(put("key"))
    (first,), (before,) = metadata.ask(GetTarget("hook")).targets, metadata.ask(GetFeed("b")).state.subscriptions
    assert metadata.code(SetTarget(HOOK)) == "TargetExists"
    assert metadata.code(SetTarget(replace(first, kind="kafka"))) == "TargetChanged"
    metadata.do(SetTarget(replace(first, url="http://b/")))
    assert metadata.code(SetTarget(first)) == "TargetChanged"
    assert metadata.ask(GetTarget("hook")).targets[0].url == "http://b/"
    (after,) = metadata.ask(GetFeed("b")).state.subscriptions
    assert (after.lag, after.subscription.generation > before.subscription.generation) == (1, True)

    assert metadata.code(RemoveTarget("hook")) == "TargetInUse"
    metadata.do(SetSubscriptions("b", ()))
    metadata.do(RemoveTarget("hook"))
    assert metadata.code(SetTarget(first)) == metadata.code(RemoveTarget("hook")) == "NoSuchTarget"


def test_targets_are_limited_in_number_and_size():
    metadata = with_bucket()
    for change in ({"name": ""}, {"name": "a\x00b"}, {"name": "a" * 65}, {"ca": "a" * 40_000}):
        assert metadata.code(SetTarget(replace(HOOK, **change))) == "InvalidArgument"
    for number in range(TARGETS_MAX):
        metadata.do(SetTarget(replace(HOOK, name=str(number))))
    assert metadata.code(SetTarget(HOOK)) == "TooManyTargets"
    assert len(metadata.ask(ListTargets()).targets) == TARGETS_MAX
    assert metadata.ask(GetTarget("a" * 1000)).code == "NoSuchTarget"
