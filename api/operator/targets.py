"""Operator API routes for notification and replication targets, and for the notification rules of buckets."""

from quart import Blueprint, ResponseReturnValue, jsonify

from api.core.events.notifications.buckets import BucketNotifications
from api.core.events.notifications.rules import Rule
from api.core.events.notifications.schema import (
    MovedList,
    NewTarget,
    Replay,
    RuleEntry,
    RuleList,
    Skip,
    TargetChange,
    TargetEntry,
    TargetList,
    Tested,
)
from api.core.events.notifications.targets import Targets
from api.core.events.targets import queue_arn
from api.operator.request import NO_STORE, request
from api.operator.users import begin_request, read_body
from api.runtime.openapi.operations import described
from cluster.errors import Refused
from cluster.limits import Limits


def targets_blueprint(targets: Targets, limits: Limits) -> Blueprint:
    """Return the routes that manage notification and replication targets."""
    blueprint = Blueprint("targets", __name__)

    @blueprint.get("/targets")
    @described(action="trilith:ReadTargets", returns=TargetList)
    async def list_targets() -> ResponseReturnValue:
        """List all targets, with the delivery lag of each bucket."""
        return jsonify(TargetList(await targets.list_target_entries(begin_request("admin:ListTargets")))), NO_STORE

    @blueprint.post("/targets")
    @described(action="trilith:ManageTargets", body=NewTarget, returns=TargetEntry, status=201)
    async def add_target() -> ResponseReturnValue:
        """Add a target for notifications or replication."""
        call, body = begin_request("admin:AddTarget"), await read_body(NewTarget, limits)
        call.notes.resource = f"/targets/{body.name}"
        return jsonify(await targets.add(body, call)), 201, NO_STORE

    @blueprint.put("/targets/<name:name>")
    @described(action="trilith:ManageTargets", body=TargetChange, returns=TargetEntry)
    async def change_target(name: str) -> ResponseReturnValue:
        """Change the settings of a target that are specified in the body."""
        call, body = begin_request("admin:ChangeTarget"), await read_body(TargetChange, limits)
        return jsonify(await targets.change(name, body, call)), NO_STORE

    @blueprint.delete("/targets/<name:name>")
    @described(action="trilith:ManageTargets", query=("force",))
    async def remove_target(name: str) -> ResponseReturnValue:
        """Remove a target. With `force=true`, also remove the notification rules that use it."""
        call, force = begin_request("admin:RemoveTarget", "force"), request.parameters("force").get("force", "false")
        if force not in ("true", "false"):
            raise Refused("InvalidArgument", f"force is {force[:40]!r}; it must be true or false")
        await targets.remove(name, call, force=force == "true")
        return "", 204

    @blueprint.post("/targets/<name:name>/test")
    @described(action="trilith:ManageTargets", returns=Tested)
    async def test_target(name: str) -> ResponseReturnValue:
        """Test whether a target responds."""
        return jsonify(await targets.test(name, begin_request("admin:TestTarget")))

    @blueprint.post("/targets/<name:name>/replay")
    @described(action="trilith:ManageTargets", body=Replay, returns=MovedList)
    async def replay_events(name: str) -> ResponseReturnValue:
        """Resend all events since a given time to a target."""
        call, body = begin_request("admin:ReplayEvents"), await read_body(Replay, limits)
        return jsonify(MovedList(await targets.replay(name, body.since, body.bucket, call)))

    @blueprint.post("/targets/<name:name>/skip")
    @described(action="trilith:ManageTargets", body=Skip | None, returns=MovedList)
    async def skip_events(name: str) -> ResponseReturnValue:
        """Discard the oldest undelivered event of a target, or all undelivered events."""
        call, body = begin_request("admin:SkipEvents"), await read_body(Skip, limits)
        return jsonify(MovedList(await targets.skip(name, body, call)))

    return blueprint


def notifications_blueprint(notifications: BucketNotifications, limits: Limits) -> Blueprint:
    """Return the routes that manage the notification rules of buckets."""
    blueprint = Blueprint("notifications", __name__, url_prefix="/notifications")

    @blueprint.get("/<name:bucket>")
    @described(action="trilith:ReadTargets", returns=RuleList)
    async def list_rules(bucket: str) -> ResponseReturnValue:
        """List the notification rules of a bucket."""
        return _rule_list_response(await notifications.get(bucket, begin_request("s3:GetBucketNotification")))

    @blueprint.post("/<name:bucket>")
    @described(action="trilith:ManageTargets", body=RuleEntry, returns=RuleList)
    async def set_rule(bucket: str) -> ResponseReturnValue:
        """Add a notification rule, or replace the existing rule with the same id."""
        call, body = begin_request("s3:PutBucketNotification"), await read_body(RuleEntry, limits)
        filters = tuple((name, value) for name, value in (("prefix", body.prefix), ("suffix", body.suffix)) if value)
        new = Rule(body.id, body.target, queue_arn(body.target), body.events, filters)

        def edit(rules: list[Rule]) -> list[Rule]:
            return [*({rule.id: rule for rule in rules} | {new.id: new}).values()]

        return _rule_list_response(await notifications.edit_rules(bucket, edit, call))

    @blueprint.delete("/<name:bucket>")
    @described(action="trilith:ManageTargets", returns=RuleList, query=("id",))
    async def remove_rule(bucket: str) -> ResponseReturnValue:
        """Remove a notification rule."""
        call, rule_id = begin_request("s3:PutBucketNotification", "id"), request.parameters("id").get("id", "")

        def edit(rules: list[Rule]) -> list[Rule]:
            if all(rule.id != rule_id for rule in rules):
                raise Refused("NoSuchRule", f"the bucket {bucket!r} has no notification rule {rule_id[:255]!r}")
            return [rule for rule in rules if rule.id != rule_id]

        return _rule_list_response(await notifications.edit_rules(bucket, edit, call))

    return blueprint


def _rule_list_response(rules: list[Rule]) -> ResponseReturnValue:
    entries = [RuleEntry(rule.id, rule.target, rule.events, rule.prefix, rule.suffix) for rule in rules]
    return jsonify(RuleList(entries)), NO_STORE
