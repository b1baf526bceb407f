"""The tags of a bucket: a value for each key."""

from api.core.access.identities import BUCKET_TAGS
from api.core.operations.settings.setting import Setting

TAGS = Setting(BUCKET_TAGS, dict[str, str])
