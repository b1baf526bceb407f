"""The rows of versions that wait for a rewrite, and the progress of a bucket."""

import msgspec

from metaraft.protocol.encryption import Encryption
from metaraft.protocol.model import Assembled, Body, Parts
from metaraft.protocol.rewriting.goals import Goal


class Draft(msgspec.Struct, frozen=True, array_like=True):
    """The new parts of a version that are stored so far. They have rows under `upload_id`, like those of an upload.

    `attempt` is the steward's name for the draft. The first `parts` parts are complete, and `staged_bytes` includes the
    beginning of the next one. `encryption` has the object key of a draft that encrypts, for the next steward.
    """

    attempt: bytes
    upload_id: bytes
    encryption: Encryption | None
    parts: int = 0
    staged_bytes: int = 0


class Queued(msgspec.Struct, frozen=True, array_like=True):
    """A version of `size` bytes that needs a rewrite to reach `goal`. `error` is the code of its last failure."""

    goal: Goal
    size: int
    draft: Draft | None = None
    error: str = ""


class RewriteProgress(msgspec.Struct, frozen=True, array_like=True):
    """The exact sums over the queued versions of a bucket, and the work that was done since its goal last changed.

    `failed` of the `left` versions have failed; `failure` names the latest of them and says why. `obstacle` says why no
    version can be rewritten at present, or is empty.
    """

    left: int = 0
    left_bytes: int = 0
    staged_bytes: int = 0
    failed: int = 0
    done: int = 0
    done_bytes: int = 0
    failure: str = ""
    obstacle: str = ""


def part_sizes(body: Body) -> tuple[tuple[int, int], ...]:
    """The number and size of each part that a draft of this body needs."""
    if isinstance(body, Parts):
        return tuple(enumerate((part.size for part in body.parts), 1))
    return body.parts if isinstance(body, Assembled) else ()
