"""Who pays for requests to a bucket: `BucketOwner` or `Requester`. The value is only stored; nobody is charged.

The header `x-amz-request-payer` is accepted, and has no effect.
"""

from api.core.operations.settings.setting import Setting

PAYER = Setting("request-payment", str)
