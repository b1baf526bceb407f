"""Who pays for requests to a bucket: `BucketOwner` or `Requester`. The value is only stored; nobody is charged."""

from api.core.operations.settings.setting import Setting

PAYER = Setting("request-payment", str)
