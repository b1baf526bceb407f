"""Commands that create, change and remove targets, the external destinations of notifications and replication."""

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.targets import (
    Target,
)


class SetTarget(Command[Done], frozen=True, tag="set_target"):
    """Create a notification or replication target if its `revision` is 0. Otherwise replace the target with that name
    and revision; delivery for its subscriptions then restarts with the new settings.

    Refused: InvalidArgument, TargetExists, TooManyTargets, NoSuchTarget, TargetChanged.
    """

    target: Target

    level_min, heavy, grows = 3, True, False


class RemoveTarget(Command[Done], frozen=True, tag="remove_target"):
    """Remove a target. Refused: NoSuchTarget; TargetInUse while the target has a subscription."""

    name: str

    level_min, heavy, grows = 3, True, False


type TargetCommand = SetTarget | RemoveTarget
