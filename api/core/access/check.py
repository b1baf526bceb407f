"""Defines `Check`, one authorization question for `api.core.access.authorizer`."""

import msgspec

from api.core.access.policies.actions import ACTIONS
from api.core.access.principal import Context
from metaraft.protocol.model import VersionSelector


class Check(msgspec.Struct, frozen=True):
    """An authorization question: may the caller perform an action on an object, a bucket or the account?

    For a bucket, `key` is empty. For the account, `bucket` is empty too.
    """

    action: str
    bucket: str
    key: str
    context: Context
    version: VersionSelector | None = None
    """The version of the object that the request specifies, if any."""
    new: bool = False
    """Whether the request creates the object, or the bucket if `key` is empty."""
    upload: bytes | None = None
    """The id of the multipart upload that the request specifies, if any."""
    listed: str = ""
    """An object key, for a listing action. If set, the check passes if the caller may request any listing that shows
    this key, regardless of the request's own parameters."""
    alias: str = ""
    """The snapshot alias of `bucket` that the request uses, if any."""
    is_folder: bool = False
    """Whether the action must be allowed on all keys that begin with `key`."""

    @property
    def needs_bucket_rules(self) -> bool:
        """Whether the decision depends on the access rules of an existing bucket."""
        return bool(self.bucket) and self.action != "s3:CreateBucket" and bool(self.key or not self.new)

    @property
    def arn(self) -> str:
        """The ARN of the bucket or object that the action applies to."""
        name = self.bucket or "*"
        return f"arn:aws:s3:::{name}/{self.key}" if ACTIONS[self.action] == "object" else f"arn:aws:s3:::{name}"
