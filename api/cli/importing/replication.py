"""Another store's replication rules, which an import only names. Pure.

No store reveals the address and the key of a destination through S3. A copied rule could also send the imported objects
to a place that has them already.
"""

from api.s3.formats.replication import ROOT
from api.s3.protocol import xml
from cluster.errors import Refused


def copyable(document: bytes) -> tuple[bytes, list[str]]:
    """An empty document, and a line for each destination."""
    try:
        rules = xml.parse(document, ROOT).all("Rule")
    except Refused as error:
        return b"", [f"replication: {error.message}"]
    arns = {one.value("Bucket") or "": None for rule in rules for one in rule.all("Destination")}
    return b"", [f"replication to {arn}; set it up with `trilith target add` and `trilith replicate`" for arn in arns]
