"""Keeps an export from publishing what needs a key in this cluster.

Stores interpret policies differently. SeaweedFS, for example, ignores a Deny with a condition that it does not support,
and Garage serves all objects of a bucket that has a website. So a store other than MinIO and Trilith gets only grants
that cover an entire bucket. Anonymous requests to both stores then verify the result, for every kind of store.
"""

import json
from collections.abc import Callable

from api.client.s3 import S3Client, s3_path
from api.core.access.policies.document import parse
from api.core.access.policies.minio import Json, as_list
from api.core.access.policies.principals import EVERYBODY
from api.core.access.policies.statements import Statement
from api.migration.exporting.policies import ARN, TranslatedPolicy, list_principals, parse_bucket_policy
from api.migration.importing.listing import Version
from cluster.errors import Refused
from trilith._client.http import http_status_of

_READ = "s3:GetObject"
_OBJECT_ACTIONS = frozenset({_READ, "s3:GetObjectVersion"})
_BUCKET_ACTIONS = frozenset({"s3:ListBucket", "s3:GetBucketLocation"})

_ABSENT_KEY = "trilith-test-of-anonymous-access"


def translate_policy_for_unknown_store(text: str, bucket: str, *, is_versioned: bool) -> TranslatedPolicy:
    """Reduce a bucket policy to the statements that cannot allow more in any store than in this cluster.

    These are the Deny statements for everybody, and the permission for everybody to read or list the entire bucket, if
    nothing restricts it. A store may extend the permission to list objects to their older versions, so a versioned
    bucket does not get it.
    """
    compiled, result = parse(text, "bucket", bucket).statements, TranslatedPolicy()
    denied = {action for one in compiled if not one.allows for action in one.actions}
    granted: set[str] = set()
    listing = _BUCKET_ACTIONS - ({"s3:ListBucket"} if is_versioned else set())
    for resource, actions in ((f"{ARN}{bucket}/*", _OBJECT_ACTIONS), (ARN + bucket, listing)):
        covering = (one for one in compiled if _is_unconditional_grant(one) and resource in one.written_resources)
        found = {action for one in covering for action in one.actions & actions}
        if found and _READ in granted | found and denied.isdisjoint(_OBJECT_ACTIONS | actions):
            granted |= found
            statement = {"Effect": "Allow", "Principal": "*", "Action": sorted(found), "Resource": [resource]}
            result.statements.append(statement)
    if any(one.allows and not one.actions <= granted for one in compiled):
        result.lost.append(
            "grants are left out, except to let everybody read an entire bucket, because the target may interpret them "
            "more broadly"
        )
    denials = [one for one in as_list(parse_bucket_policy(text, bucket)["Statement"]) if one["Effect"] == "Deny"]
    result.statements += (one for one in denials if list_principals(one) == ["*"])
    if any(list_principals(one) != ["*"] for one in denials):
        result.lost.append("Deny statements for individual users are left out, because the target has other users")
    return result


def keys_opened_by_policy(text: str, bucket: str) -> Callable[[str], bool]:
    """Return a function that says whether a bucket policy lets everybody read a key, whatever the request is."""
    reading = [one for one in parse(text, "bucket", bucket).statements if _READ in one.actions]
    grants, denials = [*filter(_is_unconditional_grant, reading)], [one for one in reading if not one.allows]

    def is_opened(key: str) -> bool:
        arn = f"{ARN}{bucket}/{key}"
        return any(one.applies(arn, {}) for one in grants) and not any(one.may_match_resource(arn) for one in denials)

    return is_opened


def _is_unconditional_grant(statement: Statement) -> bool:
    is_negated = statement.except_principals or statement.except_resources
    return statement.allows and EVERYBODY in statement.principals and not is_negated and not statement.conditions


def may_grant_anonymous_access(policy: bytes) -> bool:
    """Return whether a policy of any store has an Allow for everybody, with or without a condition. A policy that
    cannot be parsed may have one."""
    try:
        grants = (one for one in list_statements(policy) if one["Effect"] != "Deny")
        return any("NotPrincipal" in one or "*" in list_principals(one) for one in grants)
    except ValueError, LookupError, TypeError, AttributeError:
        return True


def list_statements(policy: bytes) -> list[Json]:
    """Return the statements of a policy, or no statements for empty bytes. Raises ValueError, LookupError or TypeError
    if the document is not a policy."""
    return as_list(json.loads(policy)["Statement"]) if policy else []


def is_readable_without_key(client: S3Client, bucket: str, version: Version, *, by_id: bool) -> bool:
    """Return whether an anonymous request gets a version's content. Without `by_id`, it requests the current object."""
    query = {"versionId": version.version_id} if by_id else {}
    first_byte = {"range": "bytes=0-0"} if version.size else {}
    return _send_anonymous_get(client, s3_path(bucket, version.key), query, first_byte) == "200"


def describe_exposed_listing(source: S3Client, target: S3Client, bucket: str, *, is_versioned: bool) -> str:
    """Return which listing the target serves without a key although this cluster does not, or an empty string."""
    listings = {"objects": {"list-type": "2"}} | ({"versions": {"versions": ""}} if is_versioned else {})
    for what, query in listings.items():
        request = s3_path(bucket), query | {"max-keys": "1"}
        if _send_anonymous_get(target, *request) == "200" != _send_anonymous_get(source, *request):
            return f"the list of its {what}"
    return ""


def serves_anonymous_reads(target: S3Client, bucket: str) -> bool:
    """Return whether a store answers an anonymous request for a missing object with 404. A store that would not serve
    the object answers with 403."""
    return _send_anonymous_get(target, s3_path(bucket, _ABSENT_KEY), {}) == "404"


def _send_anonymous_get(
    client: S3Client, path: str, query: dict[str, str], headers: dict[str, str] | None = None
) -> str:
    """Send a GET without a signature, and return its HTTP status. Each success counts as 200."""
    try:
        response = client.call("GET", path, query=query, headers=headers, presigned=True)
    except Refused as error:
        if not (status := http_status_of(error)):
            raise
        return status
    if headers and response.status != 206:
        client.close()  # the store has ignored the range, and the object may be large
    else:
        response.body()
    return "200"
