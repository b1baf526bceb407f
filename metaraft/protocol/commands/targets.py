"""Commands that create, change and remove targets."""

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.targets import (
    Target,
)


class SetTarget(Command[Done], frozen=True, tag="set_target"):
    """Create a target if its `revision` is 0. Otherwise replace the target of that name and revision; the
    followers of its subscriptions then start again, with the new settings.

    Refused: InvalidArgument, TargetExists, TooManyTargets, NoSuchTarget, TargetChanged.
    """

    target: Target

    level_min, heavy = 3, True

    @property
    def grows(self) -> bool:
        return not self.target.revision


class RemoveTarget(Command[Done], frozen=True, tag="remove_target"):
    """Refused: NoSuchTarget; TargetInUse while it has a subscription."""

    name: str

    level_min, heavy, grows = 3, True, False


type TargetCommand = SetTarget | RemoveTarget
