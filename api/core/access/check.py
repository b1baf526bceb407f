"""The question that `api.core.access.authorizer` decides."""

import msgspec

from api.core.access.policies.actions import ACTIONS
from api.core.access.principal import Context
from metaraft.protocol.model import Which


class Check(msgspec.Struct, frozen=True):
    """Asks whether the caller may do an action on an object, a bucket or the account.

    For a bucket, `key` is empty. For the account, `bucket` is empty too.
    """

    action: str
    bucket: str
    key: str
    context: Context
    version: Which | None = None
    """The version of the object that the request names."""
    new: bool = False
    """The request creates the object, or (without a key) the bucket."""
    upload: bytes | None = None
    """The id of the multipart upload that the request names."""
    listed: str = ""
    """For an action that lists: any listing that shows this key will do, whatever the request itself asks for."""
    alias: str = ""
    """The alias of `bucket` that the request names, if any."""
    is_folder: bool = False
    """The action must be allowed on all keys that begin with `key`."""

    @property
    def on_bucket(self) -> bool:
        """Whether the rules of a bucket matter."""
        return bool(self.bucket) and self.action != "s3:CreateBucket" and bool(self.key or not self.new)

    @property
    def arn(self) -> str:
        """The resource."""
        name = self.bucket or "*"
        return f"arn:aws:s3:::{name}/{self.key}" if ACTIONS[self.action] == "object" else f"arn:aws:s3:::{name}"
