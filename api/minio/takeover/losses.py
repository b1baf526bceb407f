"""What a takeover cannot carry over, and the one variable that accepts a loss.

The value of that variable is the number of losses that the user has seen. So a variable that stays in a compose file
accepts no greater loss.
"""

import os
import shlex
from collections.abc import Iterable, Sequence
from pathlib import Path

from api.client.progress import shown
from api.importing.report import Names
from cluster.errors import Refused
from cluster.text import plural

VARIABLE = "TRILITH_ACCEPT_LOSSES"


def section(title: str, lines: Iterable[str]) -> str:
    """A title with indented lines; empty without lines."""
    body = "".join(f"\n  {shown(line)}" for line in lines)
    return body and title + body


def describe_losses(losses: Names) -> str:
    """Each name with its reason; empty without losses."""
    lines, more = [f"{name}: {why}" for name, why in losses.first.items()], losses.count - len(losses.first)
    return section("cannot be carried over:", lines + [f"and {more:,} more"] * bool(more))


def require_accepted(losses: Names) -> None:
    """Raises Refused (WouldLoseData) unless the variable has at least the number of the losses."""
    given = os.environ.get(VARIABLE, "")
    if losses.count > (int(given) if given.isdecimal() else 0):
        raise Refused(
            "WouldLoseData",
            f"{plural(losses.count, 'item')} of MinIO cannot be carried over; see above. MinIO's files are unchanged. "
            f"Remove the cause and start again, or accept this loss with {VARIABLE}={losses.count}",
        )


def require_accepted_change(fingerprint: str, folders: Sequence[Path]) -> None:
    """Raises Refused (MinioChanged) unless the variable names this state of MinIO's data."""
    if os.environ.get(VARIABLE) != (value := f"changes-{fingerprint[:8]}"):
        raise Refused(
            "MinioChanged",
            "MinIO's data has changed since the takeover, so there are two states. To serve Trilith's state without "
            f"MinIO's changes, set {VARIABLE}={value}. To take over MinIO's state again, without all that clients "
            f"have written to Trilith, move away {shlex.join(map(str, folders))}",
        )
