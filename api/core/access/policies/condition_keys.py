"""Condition keys: those that AWS has, and those that requests have here. Their names are case-insensitive.

A bucket policy may name a key that no request here has (`aws:SourceVpc`), because policies written for Amazon S3 have
it; it is then missing, as it is there for requests from elsewhere. Other policies may name any key.
Sources: Service Authorization Reference, 'Condition keys for Amazon S3', '... IAM', '... STS'; IAM User Guide, 'AWS
global condition context keys'.
"""

import re
from collections.abc import Iterable, Mapping
from difflib import get_close_matches
from functools import cache

from api.core.access.policies.actions import actions_of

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
"""Followed by `/` and the key of a tag."""

CONDITION_KEYS = frozenset(_KEYS.lower().split())

_WITH_ACL = "s3:CreateBucket s3:PutBucketAcl s3:PutObject s3:PutObjectAcl s3:PutObjectVersionAcl"
_WITH_TAGS = """
    s3:CreateBucket s3:TagResource iam:Create* iam:Tag* sts:AssumeRole*
    sts:GetFederationToken sts:TagSession sts:SetSourceIdentity
"""
_OF_ROLES = "sts:AssumeRole* sts:TagSession sts:SetSourceIdentity"

_SUPPLIED = {
    """
    aws:CurrentTime aws:EpochTime aws:FederatedProvider aws:MultiFactorAuthPresent aws:PrincipalAccount aws:PrincipalArn
    aws:PrincipalIsAWSService aws:PrincipalTag/ aws:PrincipalType aws:Referer aws:RequestedRegion aws:ResourceAccount
    aws:SecureTransport aws:SourceIdentity aws:SourceIp aws:TokenIssueTime aws:UserAgent aws:ViaAWSService aws:userid
    aws:username
    """: "*",
    "aws:ResourceTag/": f"s3:* trilith:*Snapshots iam:* {_OF_ROLES}",
    "aws:RequestTag/": _WITH_TAGS,
    "aws:TagKeys": f"{_WITH_TAGS} s3:UntagResource iam:Untag*",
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
    """: _WITH_ACL,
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
    "iam:ResourceTag/": f"iam:* {_OF_ROLES}",
    "sts:ExternalId sts:RoleSessionName sts:SourceIdentity sts:TransitiveTagKeys": _OF_ROLES,
}

SUPPLIED = {key: actions.split() for keys, actions in _SUPPLIED.items() for key in keys.lower().split()}
"""The keys that requests have here, in lower case, with patterns of the actions whose requests may have them. A name
that ends in `/` stands for those of all tags. The claims of web identities are not listed: see `SESSION_CLAIMS`."""

_OF_THE_RESOURCE = """
    aws:PrincipalAccount aws:PrincipalArn aws:PrincipalIsAWSService aws:PrincipalType aws:RequestedRegion
    aws:ResourceAccount aws:ResourceTag/ aws:SecureTransport aws:ViaAWSService aws:userid aws:username s3:BucketTag/
    s3:ExistingObjectTag/ s3:ResourceAccount s3:versionid
"""

_SAME_FOR_ALL = frozenset(_OF_THE_RESOURCE.lower().split())

ENCRYPTION_CONTEXT = "kms:encryptioncontext:"
"""Followed by a name in the encryption context."""

CALL = "trilith:call"
"""MinIO's own actions that decide a request, such as `admin:CreateUser`. Most requests lack this key."""
CALL_KEY = "trilith:callkey"
"""The name of the key that a call with a `kms:` action is about."""

_JWT = """
    address aud birthdate client_id email family_name gender given_name groups iss jti middle_name name nickname
    phone_number picture preferred_username profile scope sub upn website
"""

OF_MINIO = frozenset(
    ["aws:groups", "ldap:groups", "ldap:user", "ldap:username", "svc:durationseconds"]
    + [f"jwt:{claim}" for claim in _JWT.split()]
)
"""The keys that MinIO has and AWS lacks."""

SESSION_CLAIMS = ("amr", "aud", "email", "oaud", "sub")
"""The claims of a web identity that its session has, as `ISSUER:CLAIM`. A trust policy sees all claims."""

_TAG_KEY = re.compile(rf"(?:{'|'.join(_TAGS.lower().split())})/[^/\s][^\x00-\x1f]{{0,127}}")
_CLAIM_AT_LEVEL_2 = re.compile(r"(?:saml|[a-z0-9-]+(?:\.[a-z0-9-]+)+(?:/[\w./~-]+)?):[\w-]{1,64}")
_CLAIM = re.compile(rf"(?!(?:aws|s3|iam|sts):[a-z])[a-z0-9.:-]+(?:/[!-~]*)?:(?:{'|'.join(SESSION_CLAIMS)})")
"""A claim of any issuer that the configuration accepts: `keycloak:8443/realms/staff/:sub`."""


def known_key(name: str, level: int) -> bool:
    """Whether it is a key of S3, IAM or STS, or a global one, for the programs of a feature level."""
    name = name.lower()
    if name in CONDITION_KEYS or _TAG_KEY.fullmatch(name) or _CLAIM_AT_LEVEL_2.fullmatch(name):
        return True
    return level >= 3 and bool(_CLAIM.fullmatch(name))


def spelling_hint(name: str) -> str:
    """The end of a message that suggests the key which a misspelt name resembles; empty if there is none."""
    head, slash, _ = name.partition("/")
    names = {key.lower(): key for key in (_TAGS if slash else _KEYS).split()}
    near = get_close_matches(head.lower(), names, 1, cutoff=0.8)
    if not near or near[0] == head.lower():
        return ""
    return f"; did you mean {names[near[0]]}{'/...' if slash else ''}?"


def family_of(key: str) -> str:
    """The entry of `SUPPLIED` that covers a key (in lower case), if there is one."""
    if key.startswith(ENCRYPTION_CONTEXT):
        return ENCRYPTION_CONTEXT
    name, slash, _ = key.partition("/")
    return name + slash


def depends_on_client(key: str) -> bool:
    """Whether a key (in lower case) may differ between anonymous requests for the same URL."""
    family = family_of(key)
    return family in SUPPLIED and family not in _SAME_FOR_ALL


def is_key_of(action: str, key: str) -> bool:
    """Whether requests for an action may have a key (in lower case). One that is not in `SUPPLIED` counts for all."""
    family = family_of(key)
    return family not in SUPPLIED or action in actions_with(family)


@cache
def actions_with(key: str) -> frozenset[str]:
    """The actions whose requests may have a key of `SUPPLIED`."""
    return frozenset[str]().union(*map(actions_of, SUPPLIED[key]))


def provider_of(issuer: str) -> str:
    """An issuer as ARNs and condition keys name it: its URL without the scheme."""
    return issuer.partition("://")[2]


def tag_keys(prefix: str, tags: Mapping[str, str], separator: str = "/") -> dict[str, str | tuple[str, ...]]:
    """The condition keys `PREFIX/KEY` of tags. `prefix` is in lower case. Tags whose keys differ only in case are one
    condition key with several values, so that none of them hides another from a Deny."""
    values: dict[str, list[str]] = {}
    for key, value in tags.items():
        values.setdefault(f"{prefix}{separator}{key.lower()}", []).append(value)
    return {key: found[0] if len(found) == 1 else tuple(found) for key, found in values.items()}


def request_tag_keys(added: Mapping[str, str], removed: tuple[str, ...] = ()) -> dict[str, str | tuple[str, ...]]:
    """The condition keys of a request that adds or removes tags of anything but an object."""
    keys = (*added, *removed)
    return {**tag_keys("aws:requesttag", added), "aws:tagkeys": keys} if keys else {}


def entity_tag_keys(tags: Mapping[str, str]) -> dict[str, str | tuple[str, ...]]:
    """The condition keys of the tags that a user, role or other entity of IAM has."""
    return tag_keys("aws:resourcetag", tags) | tag_keys("iam:resourcetag", tags)


def claim_keys(provider: str, claims: Iterable[Claim]) -> dict[str, str | tuple[str, ...]]:
    """The condition keys of the claims of a web identity."""
    return {f"{provider}:{name}".lower(): value for name, value in claims}
