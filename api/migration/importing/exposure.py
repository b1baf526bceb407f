"""Finds the objects that would be public in this cluster, although they need a key at the source.

The source's policy alone does not prove that an object is public there. The source may interpret the policy
differently, or block public access for the entire account. So a request without a key must confirm it.

Only the source's policy counts. If the source publishes its objects through their ACLs or a website, copying them into
a public bucket needs `--allow-public`.
"""

from collections.abc import Iterable
from itertools import islice

from api.client.s3 import S3Client, s3_path
from api.core.access.policies.anonymous_reads import AnonymousReads, Publicity
from api.core.access.policies.decision import Bucket
from api.core.access.policies.document import parse
from api.migration.importing.direct import DirectClient
from api.migration.importing.listing import Versions, head_version
from cluster.errors import Refused
from metaraft.protocol.iam.model import PublicAccessBlock
from trilith._client.http import http_status_of

RESTRICTS_POLICY = "RestrictPublicBuckets"
"""The flag of a public access block that disables a public policy."""

_PROBES_MAX = 10
"""The number of keys that are tried in order to find one that the source still has."""


def anonymous_reads(bucket: str, policy: bytes, block: str) -> AnonymousReads:
    """Return the anonymous access that a bucket policy gives under a normalized public access block. A missing or
    invalid policy gives none."""
    try:
        parsed = parse(policy, "bucket", bucket)
    except Refused:
        parsed = None
    flags = PublicAccessBlock(restrict_buckets=RESTRICTS_POLICY in block)
    return AnonymousReads(bucket, Bucket("owner", "", parsed, block=flags))


def refuses_anonymous_request(source: S3Client, method: str, path: str, query: dict[str, str] | None = None) -> bool:
    """Return whether the source demands a key for a request. The drives of a stopped server cannot be asked."""
    if isinstance(source, DirectClient):
        return False
    try:
        source.call(method, path, query=query, presigned=True).body()
    except Refused as error:
        return http_status_of(error) in ("401", "403")
    return False


def find_key_private_at_source(source: S3Client, bucket: str, reads: AnonymousReads, keys: Iterable[str]) -> str | None:
    """Test the first of the `keys` that `reads` makes public, and return it if the source demands a key for it."""
    for key in islice((key for key in keys if reads.publicity(key) == Publicity.ALL), _PROBES_MAX):
        if not refuses_anonymous_request(source, "HEAD", s3_path(bucket, key)):
            return None
        if head_version(source, bucket, key) is not None:  # a store also refuses to reveal that an object is missing
            return key
    return None


class ExposureCheck:
    """Compares the anonymous access to a bucket `here` and `there`, at the source, for one import pass."""

    def __init__(self, source: S3Client, bucket: str, here: AnonymousReads, there: AnonymousReads) -> None:
        self._source = source
        self._bucket = bucket
        self._here = here
        self._there = there
        self._is_probed = False

    def would_expose(self, key: str, versions: Versions) -> bool:
        """Return whether copying a key with these versions at the source would open it to more anonymous requests."""
        if all(version.marker for version in versions):
            return False
        if not (self._is_probed or versions[-1].marker) and self._there.publicity(key) == Publicity.ALL:
            self._is_probed = True
            if find_key_private_at_source(self._source, self._bucket, self._there, [key]) is not None:
                self._there = anonymous_reads(self._bucket, b"", "")
        return any(
            self._here.publicity(key, is_current=is_current) > self._there.publicity(key, is_current=is_current)
            for is_current in {version is versions[-1] for version in versions if not version.marker}
        )
