"""The implemented S3 operations, and their statuses of success."""

from api.s3.protocol.operations import OPERATIONS

FULL = [operation for operation in OPERATIONS if operation.support == "full"]


def success(name: str) -> tuple[int, ...]:
    """The statuses with which the first example request of an operation may succeed."""
    return (202,) if name == "RestoreObject" else (200, 204)
