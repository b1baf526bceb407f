"""The implemented S3 operations, and their statuses of success."""

from api.protocols.s3.protocol.operations import OPERATIONS

FULL = [operation for operation in OPERATIONS if operation.support == "full"]

COMMON_HEADERS = (
    "amz-sdk-invocation-id",
    "authorization",
    "content-length",
    "date",
    "expect",
    "host",
    "origin",
    "transfer-encoding",
    "x-amz-content-sha256",
    "x-amz-date",
    "x-amz-decoded-content-length",
    "x-amz-expected-bucket-owner",
    "x-amz-request-payer",
    "x-amz-security-token",
    "x-amz-trailer",
    "x-forwarded-proto",
)
"""Headers that all operations accept: for transfer, signature and retries, the bucket's expected owner, who pays."""


def success(name: str) -> tuple[int, ...]:
    """The statuses with which the first example request of an operation may succeed."""
    return (202,) if name == "RestoreObject" else (200, 204)
