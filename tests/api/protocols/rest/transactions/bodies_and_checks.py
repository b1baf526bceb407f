"""Bodies for transactions, and a check that fails."""

import base64
import hashlib
from random import Random

from tests.api.protocols.rest.transactions.calls import op

LARGE = Random(1).randbytes(70_000)
BASE64 = base64.b64encode(LARGE).decode()
FALSE = op("check", "default/missing", if_match="*")


def md5(data):
    return hashlib.md5(data).hexdigest()
