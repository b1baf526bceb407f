"""Condition keys: the keys that AWS defines, and the keys that Trilith sets for requests. Their names are
case-insensitive.

A bucket policy may use a key that no request here has (`aws:SourceVpc`), because policies written for Amazon S3 contain
such keys. The key then counts as missing, as it does in S3 for requests from outside a VPC. Other policies may use any
key.

Trilith gives some keys these values:

* `aws:RequestedRegion` is the region of the bucket, or else of the cluster.
* `aws:PrincipalAccount` and `aws:userid` are `anonymous` for a request without credentials.
* `aws:ViaAWSService` and `aws:PrincipalIsAWSService` are false, and so is `aws:MultiFactorAuthPresent`, which only
  temporary credentials have.

Sources: Service Authorization Reference, 'Condition keys for Amazon S3', '... IAM', '... STS'; IAM User Guide, 'AWS
global condition context keys'.
"""

import re
from collections.abc import Iterable, Mapping
from functools import cache
lazy from difflib import get_close_matches

from api.core.access.policies.actions import expand_action_pattern

type Claim = tuple[str, str | tuple[str, ...]]
"""Name and value of a claim of a web identity."""

_KEYS = """
    aws:AssumedRoot aws:CalledVia aws:CalledViaFirst aws:CalledViaLast aws:ChatbotSourceArn aws:CurrentTime
    aws:Ec2InstanceSourcePrivateIPv4 aws:Ec2InstanceSourceVpc aws:EpochTime aws:FederatedProvider
    aws:MultiFactorAuthAge aws:MultiFactorAuthPresent aws:PrincipalAccount aws:PrincipalArn aws:PrincipalIsAWSService
    aws:PrincipalOrgID aws:PrincipalOrgPaths aws:PrincipalServiceName aws:PrincipalServiceNamesList aws:PrincipalType
    aws:Referer aws:RequestedRegion aws:ResourceAccount aws:ResourceOrgID aws:ResourceOrgPaths aws:SecureTransport
    aws:SourceAccount aws:SourceArn aws:SourceIdentity aws:SourceIp aws:SourceOrgID aws:SourceOrgPaths aws:SourceOwner
    aws:SourceVpc aws:SourceVpcArn aws:SourceVpce aws:TagKeys aws:TokenIssueTime aws:UserAgent aws:ViaAWSService
    aws:VpcSourceIp aws:VpceAccount aws:VpceOrgID aws:VpceOrgPaths aws:userid aws:username ec2:SourceInstanceARN

    s3:AccessGrantScope s3:AccessGrantsInstanceArn s3:AccessGrantsLocationScope s3:AccessPointNetworkOrigin
    s3:DataAccessPointAccount s3:DataAccessPointArn s3:ExistingJobOperation s3:ExistingJobPriority
    s3:InventoryAccessibleOptionalFields s3:JobSuspendedCause s3:LocationConstraint s3:ObjectCreationOperation
    s3:RequestJobOperation s3:RequestJobPriority s3:RequestObjectTagKeys s3:ResourceAccount s3:TlsVersion s3:authType
    s3:delimiter s3:destinationRegion s3:if-match s3:if-none-match s3:isReplicationPauseRequest s3:max-keys
    s3:object-lock-legal-hold s3:object-lock-mode s3:object-lock-remaining-retention-days
    s3:object-lock-retain-until-date s3:prefix s3:signatureAge s3:signatureversion s3:versionid s3:x-amz-acl
    s3:x-amz-bucket-namespace s3:x-amz-content-sha256 s3:x-amz-copy-source s3:x-amz-grant-full-control
    s3:x-amz-grant-read s3:x-amz-grant-read-acp s3:x-amz-grant-write s3:x-amz-grant-write-acp
    s3:x-amz-metadata-directive s3:x-amz-object-ownership s3:x-amz-server-side-encryption
    s3:x-amz-server-side-encryption-aws-kms-key-id s3:x-amz-server-side-encryption-customer-algorithm
    s3:x-amz-storage-class s3:x-amz-website-redirect-location

    iam:AWSServiceName iam:AssociatedResourceArn iam:PassedToService iam:PermissionsBoundary iam:PolicyARN

    sts:AWSServiceName sts:DurationSeconds sts:ExternalId sts:RoleSessionName sts:SourceIdentity sts:TransitiveTagKeys
"""

_TAGS = """
    aws:PrincipalTag aws:RequestTag aws:ResourceTag iam:ResourceTag s3:BucketTag s3:ExistingObjectTag
    s3:RequestObjectTag
"""
"""The prefixes of the condition keys for tags. Each is followed by `/` and the key of a tag."""

CONDITION_KEYS = frozenset(_KEYS.lower().split())

_ACTIONS_WITH_ACL = "s3:CreateBucket s3:PutBucketAcl s3:PutObject s3:PutObjectAcl s3:PutObjectVersionAcl"
_ACTIONS_WITH_TAGS = """
    s3:CreateBucket s3:TagResource iam:Create* iam:Tag* sts:AssumeRole*
    sts:GetFederationToken sts:TagSession sts:SetSourceIdentity
"""
_ROLE_ACTIONS = "sts:AssumeRole* sts:TagSession sts:SetSourceIdentity"

_SUPPLIED = {
    """
    aws:CurrentTime aws:EpochTime aws:FederatedProvider aws:MultiFactorAuthPresent aws:PrincipalAccount aws:PrincipalArn
    aws:PrincipalIsAWSService aws:PrincipalTag/ aws:PrincipalType aws:Referer aws:RequestedRegion aws:ResourceAccount
    aws:SecureTransport aws:SourceIdentity aws:SourceIp aws:TokenIssueTime aws:UserAgent aws:ViaAWSService aws:userid
    aws:username
    """: "*",
    "aws:ResourceTag/": f"s3:* trilith:*Snapshots iam:* {_ROLE_ACTIONS}",
    "aws:RequestTag/": _ACTIONS_WITH_TAGS,
    "aws:TagKeys": f"{_ACTIONS_WITH_TAGS} s3:UntagResource iam:Untag*",
    """
    s3:BucketTag/ s3:ResourceAccount s3:TlsVersion s3:authType s3:signatureAge s3:signatureversion
    s3:x-amz-content-sha256
    """: "s3:* trilith:*Snapshots",
    "s3:delimiter s3:max-keys s3:prefix": "s3:ListBucket* s3:ListAllMyBuckets",
    "s3:ExistingObjectTag/": "s3:*Object* s3:BypassGovernanceRetention",
    "s3:RequestObjectTag/ s3:RequestObjectTagKeys": "s3:PutObject*",
    "s3:versionid": "s3:*ObjectVersion* s3:*ObjectRetention s3:*ObjectLegalHold s3:BypassGovernanceRetention",
    "s3:if-match s3:if-none-match": "s3:GetObject* s3:PutObject* s3:DeleteObject*",
    """
    s3:x-amz-acl s3:x-amz-grant-full-control s3:x-amz-grant-read s3:x-amz-grant-read-acp s3:x-amz-grant-write
    s3:x-amz-grant-write-acp
    """: _ACTIONS_WITH_ACL,
    """
    s3:ObjectCreationOperation s3:x-amz-copy-source s3:x-amz-metadata-directive s3:x-amz-server-side-encryption
    s3:x-amz-server-side-encryption-aws-kms-key-id s3:x-amz-server-side-encryption-customer-algorithm
    s3:x-amz-storage-class s3:x-amz-website-redirect-location
    """: "s3:PutObject*",
    """
    s3:object-lock-legal-hold s3:object-lock-mode s3:object-lock-remaining-retention-days
    s3:object-lock-retain-until-date
    """: "s3:PutObject* s3:BypassGovernanceRetention",
    "s3:InventoryAccessibleOptionalFields": "s3:PutInventoryConfiguration",
    "s3:LocationConstraint s3:x-amz-bucket-namespace s3:x-amz-object-ownership": "s3:CreateBucket",
    "kms:CallerAccount kms:EncryptionContext: kms:EncryptionContextKeys kms:ViaService": "kms:*",
    "iam:PermissionsBoundary": "iam:*User* iam:*Role* iam:*AccessKey*",
    "iam:PassedToService": "iam:PassRole",
    "iam:PolicyARN": "iam:Attach* iam:Detach*",
    "iam:ResourceTag/": f"iam:* {_ROLE_ACTIONS}",
    "sts:ExternalId sts:RoleSessionName sts:SourceIdentity sts:TransitiveTagKeys": _ROLE_ACTIONS,
}

SUPPLIED_KEYS = {key: actions.split() for keys, actions in _SUPPLIED.items() for key in keys.lower().split()}
"""Maps each condition key that Trilith sets, in lower case, to patterns of the actions whose requests may have it.

A name that ends in `/` stands for the condition keys of all tags. The claims of web identities are not listed: see
`SESSION_CLAIMS`.
"""

_CLIENT_INDEPENDENT_NAMES = """
    aws:PrincipalAccount aws:PrincipalArn aws:PrincipalIsAWSService aws:PrincipalType aws:RequestedRegion
    aws:ResourceAccount aws:ResourceTag/ aws:SecureTransport aws:ViaAWSService aws:userid aws:username s3:BucketTag/
    s3:ExistingObjectTag/ s3:ResourceAccount s3:versionid
"""

_CLIENT_INDEPENDENT_KEYS = frozenset(_CLIENT_INDEPENDENT_NAMES.lower().split())

ENCRYPTION_CONTEXT = "kms:encryptioncontext:"
"""The prefix of the condition keys for the KMS encryption context. It is followed by the name of a context entry."""

MINIO_ACTION_KEY = "trilith:call"
"""The condition key that holds the MinIO-specific actions of a request, such as `admin:CreateUser`. Most requests lack
this key."""
MINIO_KMS_NAME_KEY = "trilith:callkey"
"""The condition key that holds the name of the encryption key in a request with one of MinIO's `kms:` actions."""

_JWT = """
    address aud birthdate client_id email family_name gender given_name groups iss jti middle_name name nickname
    phone_number picture preferred_username profile scope sub upn website
"""

MINIO_ONLY_KEYS = frozenset(
    ["aws:groups", "ldap:groups", "ldap:user", "ldap:username", "svc:durationseconds"]
    + [f"jwt:{claim}" for claim in _JWT.split()]
)
"""The condition keys that MinIO has and AWS lacks."""

SESSION_CLAIMS = ("amr", "aud", "email", "oaud", "sub")
"""The claims of a web identity that its session keeps, as the condition keys `ISSUER:CLAIM`. A trust policy can use all
claims."""

_TAG_KEY = re.compile(rf"(?:{'|'.join(_TAGS.lower().split())})/[^/\s][^\x00-\x1f]{{0,127}}")
_SAML_OR_DOMAIN_CLAIM = re.compile(r"(?:saml|[a-z0-9-]+(?:\.[a-z0-9-]+)+(?:/[\w./~-]+)?):[\w-]{1,64}")
"""Matches the condition key of any claim from SAML, or from an issuer whose name is a plain domain and path."""

_CLAIM = re.compile(rf"(?!(?:aws|s3|iam|sts):[a-z])[a-z0-9.:-]+(?:/[!-~]*)?:(?:{'|'.join(SESSION_CLAIMS)})")
"""Matches the condition key of a claim from any issuer that the configuration accepts, such as
`keycloak:8443/realms/staff/:sub`."""


def is_known_condition_key(name: str) -> bool:
    """Return whether a name is an S3, IAM, STS or global condition key."""
    name = name.lower()
    return name in CONDITION_KEYS or any(one.fullmatch(name) for one in (_TAG_KEY, _SAML_OR_DOMAIN_CLAIM, _CLAIM))


def spelling_hint(name: str) -> str:
    """Return a "did you mean" suffix for an error about a misspelled condition key, or an empty string if no key is
    similar."""
    head, slash, _ = name.partition("/")
    names = {key.lower(): key for key in (_TAGS if slash else _KEYS).split()}
    near = get_close_matches(head.lower(), names, 1, cutoff=0.8)
    if not near or near[0] == head.lower():
        return ""
    return f"; did you mean {names[near[0]]}{'/...' if slash else ''}?"


def generic_condition_key_name(key: str) -> str:
    """Return the name under which `SUPPLIED_KEYS` would list a lower-case condition key: the key without its tag name
    or encryption context name."""
    if key.startswith(ENCRYPTION_CONTEXT):
        return ENCRYPTION_CONTEXT
    name, slash, _ = key.partition("/")
    return name + slash


def condition_key_depends_on_client(key: str) -> bool:
    """Return whether a lower-case condition key may differ between anonymous requests for the same URL."""
    family = generic_condition_key_name(key)
    return family in SUPPLIED_KEYS and family not in _CLIENT_INDEPENDENT_KEYS


def key_applies_to_action(action: str, key: str) -> bool:
    """Return whether requests for an action may have a lower-case condition key. A key that is not in `SUPPLIED_KEYS`
    applies to all actions."""
    family = generic_condition_key_name(key)
    return family not in SUPPLIED_KEYS or action in actions_with_condition_key(family)


@cache
def actions_with_condition_key(key: str) -> frozenset[str]:
    """Return the actions whose requests may have this condition key, which must be in `SUPPLIED_KEYS`."""
    return frozenset[str]().union(*map(expand_action_pattern, SUPPLIED_KEYS[key]))


def oidc_provider_name(issuer: str) -> str:
    """Return an issuer's URL without the scheme, which is how ARNs and condition keys refer to the issuer."""
    return issuer.partition("://")[2]


def prefixed_tag_condition_keys(
    prefix: str, tags: Mapping[str, str], separator: str = "/"
) -> dict[str, str | tuple[str, ...]]:
    """Return the condition keys `PREFIX/KEY` for a set of tags. `prefix` must be in lower case.

    Tags whose keys differ only in case become one condition key with several values, so that no tag can hide another
    from a Deny.
    """
    values: dict[str, list[str]] = {}
    for key, value in tags.items():
        values.setdefault(f"{prefix}{separator}{key.lower()}", []).append(value)
    return {key: found[0] if len(found) == 1 else tuple(found) for key, found in values.items()}


def request_tag_condition_keys(
    added: Mapping[str, str], removed: tuple[str, ...] = ()
) -> dict[str, str | tuple[str, ...]]:
    """Return the condition keys of a request that adds or removes tags on any resource other than an object."""
    keys = (*added, *removed)
    return {**prefixed_tag_condition_keys("aws:requesttag", added), "aws:tagkeys": keys} if keys else {}


def entity_tag_condition_keys(tags: Mapping[str, str]) -> dict[str, str | tuple[str, ...]]:
    """Return the condition keys for the tags of a user, role or other IAM entity."""
    return prefixed_tag_condition_keys("aws:resourcetag", tags) | prefixed_tag_condition_keys("iam:resourcetag", tags)


def claim_condition_keys(provider: str, claims: Iterable[Claim]) -> dict[str, str | tuple[str, ...]]:
    """Return the condition keys for the claims of a web identity."""
    return {f"{provider}:{name}".lower(): value for name, value in claims}
