"""The tags of a bucket: a value for each key."""

from api.operations.settings.setting import Setting

TAGS = Setting("tagging", dict[str, str])
