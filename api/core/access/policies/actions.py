"""The actions that a policy may contain, with the type of resource that each action applies to.

Sources: Service Authorization Reference, 'Actions defined by Amazon S3', '... by AWS IAM' and '... by AWS STS'; for
actions that it lacks, the API references of the individual operations.
"""

from collections.abc import Iterable
from functools import cache, lru_cache
from typing import Literal
lazy from difflib import get_close_matches

from api.core.access.policies.faults import PolicyFault, format_json_value

type ResourceType = Literal["bucket", "object", "user", "group", "role", "policy", "key", "cluster", "none", "other"]
"""The type of resource that an action applies to.

`none` means that the action has no specific resource, and `cluster` that its only resource is `*`. `other` covers
resources that do not exist here, such as access points.
"""

_ACTIONS_BY_RESOURCE_TYPE: dict[tuple[str, ResourceType], str] = {
    ("s3", "bucket"): """
        CreateBucket CreateBucketMetadataTableConfiguration DeleteBucket DeleteBucketMetadataTableConfiguration
        DeleteBucketPolicy DeleteBucketWebsite GetAccelerateConfiguration GetAnalyticsConfiguration GetBucketAbac
        GetBucketAcl GetBucketCORS GetBucketDefaultStorageClass GetBucketLocation GetBucketLogging
        GetBucketMetadataTableConfiguration GetBucketNotification GetBucketObjectLockConfiguration
        GetBucketOwnershipControls GetBucketPolicy GetBucketPolicyStatus GetBucketPublicAccessBlock
        GetBucketRequestPayment GetBucketTagging GetBucketVersioning GetBucketWebsite GetEncryptionConfiguration
        GetIntelligentTieringConfiguration GetInventoryConfiguration GetLifecycleConfiguration GetMetricsConfiguration
        GetReplicationConfiguration ListBucket ListBucketMultipartUploads ListBucketVersions ListTagsForResource
        PauseReplication PutAccelerateConfiguration PutAnalyticsConfiguration PutBucketAbac PutBucketAcl PutBucketCORS
        PutBucketDefaultStorageClass PutBucketLogging PutBucketNotification PutBucketObjectLockConfiguration
        PutBucketOwnershipControls PutBucketPolicy PutBucketPublicAccessBlock PutBucketRequestPayment PutBucketTagging
        PutBucketVersioning PutBucketWebsite PutEncryptionConfiguration PutIntelligentTieringConfiguration
        PutInventoryConfiguration PutLifecycleConfiguration PutMetricsConfiguration PutReplicationConfiguration
        TagResource UntagResource UpdateBucketMetadataAnnotationTableConfiguration
        UpdateBucketMetadataInventoryTableConfiguration UpdateBucketMetadataJournalTableConfiguration
    """,
    ("s3", "object"): """
        AbortMultipartUpload BypassGovernanceRetention DeleteObject DeleteObjectAnnotation DeleteObjectTagging
        DeleteObjectVersion DeleteObjectVersionTagging GetObject GetObjectAcl GetObjectAnnotation GetObjectAttributes
        GetObjectLegalHold GetObjectRetention GetObjectTagging GetObjectTorrent GetObjectVersion GetObjectVersionAcl
        GetObjectVersionAttributes GetObjectVersionForReplication GetObjectVersionTagging GetObjectVersionTorrent
        InitiateReplication ListMultipartUploadParts ListObjectAnnotations ObjectOwnerOverrideToBucketOwner PutObject
        PutObjectAcl PutObjectAnnotation PutObjectLegalHold PutObjectRetention PutObjectTagging PutObjectVersionAcl
        PutObjectVersionTagging ReplicateDelete ReplicateObject ReplicateTags RestoreObject UpdateObjectEncryption
    """,
    ("s3", "none"): """
        CreateJob CreateStorageLensGroup GetAccessPoint GetAccountPublicAccessBlock ListAccessGrantsInstances
        ListAccessPoints ListAccessPointsForObjectLambda ListAllMyBuckets ListJobs ListMultiRegionAccessPoints
        ListStorageLensConfigurations ListStorageLensGroups PutAccessPointPublicAccessBlock
        PutAccountPublicAccessBlock PutStorageLensConfiguration
    """,
    ("s3", "other"): """
        AssociateAccessGrantsIdentityCenter CreateAccessGrant CreateAccessGrantsInstance CreateAccessGrantsLocation
        CreateAccessPoint CreateAccessPointForObjectLambda CreateMultiRegionAccessPoint DeleteAccessGrant
        DeleteAccessGrantsInstance DeleteAccessGrantsInstanceResourcePolicy DeleteAccessGrantsLocation
        DeleteAccessPoint DeleteAccessPointForObjectLambda DeleteAccessPointPolicy
        DeleteAccessPointPolicyForObjectLambda DeleteJobTagging DeleteMultiRegionAccessPoint
        DeleteStorageLensConfiguration DeleteStorageLensConfigurationTagging DeleteStorageLensGroup DescribeJob
        DescribeMultiRegionAccessPointOperation DissociateAccessGrantsIdentityCenter GetAccessGrant
        GetAccessGrantsInstance GetAccessGrantsInstanceForPrefix GetAccessGrantsInstanceResourcePolicy
        GetAccessGrantsLocation GetAccessPointConfigurationForObjectLambda GetAccessPointForObjectLambda
        GetAccessPointPolicy GetAccessPointPolicyForObjectLambda GetAccessPointPolicyStatus
        GetAccessPointPolicyStatusForObjectLambda GetDataAccess GetJobTagging GetMultiRegionAccessPoint
        GetMultiRegionAccessPointPolicy GetMultiRegionAccessPointPolicyStatus GetMultiRegionAccessPointRoutes
        GetStorageLensConfiguration GetStorageLensConfigurationTagging GetStorageLensDashboard GetStorageLensGroup
        ListAccessGrants ListAccessGrantsLocations ListCallerAccessGrants PutAccessGrantsInstanceResourcePolicy
        PutAccessPointConfigurationForObjectLambda PutAccessPointPolicy PutAccessPointPolicyForObjectLambda
        PutJobTagging PutMultiRegionAccessPointPolicy PutStorageLensConfigurationTagging
        SubmitMultiRegionAccessPointRoutes UpdateAccessGrantsLocation UpdateJobPriority UpdateJobStatus
        UpdateStorageLensGroup
    """,
    ("iam", "user"): """
        AttachUserPolicy ChangePassword CreateAccessKey CreateLoginProfile CreateServiceSpecificCredential CreateUser
        DeactivateMFADevice DeleteAccessKey DeleteLoginProfile DeleteSSHPublicKey DeleteServiceSpecificCredential
        DeleteSigningCertificate DeleteUser DeleteUserPermissionsBoundary DeleteUserPolicy DetachUserPolicy
        EnableMFADevice GetAccessKeyLastUsed GetLoginProfile GetMFADevice GetSSHPublicKey GetUser GetUserPolicy
        ListAccessKeys ListAttachedUserPolicies ListGroupsForUser ListMFADevices ListSSHPublicKeys
        ListServiceSpecificCredentials ListSigningCertificates ListUserPolicies ListUserTags
        PutUserPermissionsBoundary PutUserPolicy ResetServiceSpecificCredential ResyncMFADevice TagUser UntagUser
        UpdateAccessKey UpdateLoginProfile UpdateSSHPublicKey UpdateServiceSpecificCredential UpdateSigningCertificate
        UpdateUser UploadSSHPublicKey UploadSigningCertificate
    """,
    ("iam", "group"): """
        AddUserToGroup AttachGroupPolicy CreateGroup DeleteGroup DeleteGroupPolicy DetachGroupPolicy GetGroup
        GetGroupPolicy ListAttachedGroupPolicies ListGroupPolicies PutGroupPolicy RemoveUserFromGroup UpdateGroup
    """,
    ("iam", "role"): """
        AttachRolePolicy CreateRole CreateServiceLinkedRole DeleteRole DeleteRolePermissionsBoundary DeleteRolePolicy
        DeleteServiceLinkedRole DetachRolePolicy GetRole GetRolePolicy GetServiceLinkedRoleDeletionStatus
        ListAttachedRolePolicies ListInstanceProfilesForRole ListRolePolicies ListRoleTags PassRole
        PutRolePermissionsBoundary PutRolePolicy TagRole UntagRole UpdateAssumeRolePolicy UpdateRole
        UpdateRoleDescription
    """,
    ("iam", "policy"): """
        CreatePolicy CreatePolicyVersion DeletePolicy DeletePolicyVersion GetPolicy GetPolicyVersion
        ListEntitiesForPolicy ListPolicyTags ListPolicyVersions SetDefaultPolicyVersion TagPolicy UntagPolicy
    """,
    ("iam", "none"): """
        CreateAccountAlias DeleteAccountAlias DeleteAccountPasswordPolicy DeleteCloudFrontPublicKey
        DisableOrganizationsRootCredentialsManagement DisableOrganizationsRootSessions
        DisableOutboundWebIdentityFederation EnableOrganizationsRootCredentialsManagement
        EnableOrganizationsRootSessions EnableOutboundWebIdentityFederation GenerateCredentialReport
        GetAccountAuthorizationDetails GetAccountEmailAddress GetAccountName GetAccountPasswordPolicy
        GetAccountSummary GetCloudFrontPublicKey GetContextKeysForCustomPolicy GetCredentialReport
        GetOrganizationsAccessReport GetOutboundWebIdentityFederationInfo GetServiceLastAccessedDetails
        GetServiceLastAccessedDetailsWithEntities ListAccountAliases ListCloudFrontPublicKeys ListDelegationRequests
        ListGroups ListInstanceProfiles ListOpenIDConnectProviders ListOrganizationsFeatures ListPolicies ListRoles
        ListSAMLProviders ListSTSRegionalEndpointsStatus ListServerCertificates ListUsers ListVirtualMFADevices
        SetSTSRegionalEndpointStatus SetSecurityTokenServicePreferences SimulateCustomPolicy UpdateAccountEmailAddress
        UpdateAccountName UpdateAccountPasswordPolicy UpdateCloudFrontPublicKey UploadCloudFrontPublicKey
    """,
    ("iam", "other"): """
        AcceptDelegationRequest AddClientIDToOpenIDConnectProvider AddRoleToInstanceProfile AssociateDelegationRequest
        CreateDelegationRequest CreateInstanceProfile CreateOpenIDConnectProvider CreateSAMLProvider
        CreateVirtualMFADevice DeleteInstanceProfile DeleteOpenIDConnectProvider DeleteSAMLProvider
        DeleteServerCertificate DeleteVirtualMFADevice GenerateOrganizationsAccessReport
        GenerateServiceLastAccessedDetails GetContextKeysForPrincipalPolicy GetDelegationRequest
        GetHumanReadableSummary GetInstanceProfile GetOpenIDConnectProvider GetSAMLProvider GetServerCertificate
        ListInstanceProfileTags ListMFADeviceTags ListOpenIDConnectProviderTags ListPoliciesGrantingServiceAccess
        ListSAMLProviderTags ListServerCertificateTags RejectDelegationRequest RemoveClientIDFromOpenIDConnectProvider
        RemoveRoleFromInstanceProfile SendDelegationToken SimulatePrincipalPolicy TagInstanceProfile TagMFADevice
        TagOpenIDConnectProvider TagSAMLProvider TagServerCertificate UntagInstanceProfile UntagMFADevice
        UntagOpenIDConnectProvider UntagSAMLProvider UntagServerCertificate UpdateOpenIDConnectProviderThumbprint
        UpdateSAMLProvider UpdateServerCertificate UploadServerCertificate
    """,
    ("kms", "key"): "Decrypt GenerateDataKey",
    ("sts", "role"): """
        AssumeRole AssumeRoleWithSAML AssumeRoleWithWebIdentity SetSourceIdentity TagSession
    """,
    ("sts", "none"): """
        DecodeAuthorizationMessage GetAccessKeyInfo GetCallerIdentity GetDelegatedAccessToken GetServiceBearerToken
        GetSessionToken GetWebIdentityToken TagGetWebIdentityToken
    """,
    ("sts", "other"): """
        AssumeRoot GetFederationToken SetContext
    """,
    ("trilith", "bucket"): "CreateSnapshots ImportVersions ManageSnapshots ReadSnapshots",
    ("trilith", "cluster"): """
        ManageBackups ManageDisks RestoreObjects RunChecks
        ManageNamedKeys ManageQuotas ManageSettings ManageTargets ManageUsers ReadNamedKeys ReadStatus ReadTargets
        ReadUsers Restart
        TraceRequests
    """,
}

ACTIONS: dict[str, ResourceType] = {
    f"{service}:{name}": resource
    for (service, resource), names in _ACTIONS_BY_RESOURCE_TYPE.items()
    for name in names.split()
}
"""Maps the exact name of every action to its resource type."""

CLUSTER_ACTIONS = frozenset(action for action, resource in ACTIONS.items() if resource == "cluster")
"""The actions of cluster administrators.

They reach beyond one account, so an Allow only grants them if it includes their service prefix; neither `*` nor
`NotAction` grants them. A Deny covers them like all other actions.
"""

READ_SNAPSHOTS = "trilith:ReadSnapshots"
CREATE_SNAPSHOTS = "trilith:CreateSnapshots"
MANAGE_SNAPSHOTS = "trilith:ManageSnapshots"
IMPORT_VERSIONS = "trilith:ImportVersions"

PAST_ACTIONS = frozenset({READ_SNAPSHOTS, CREATE_SNAPSHOTS, MANAGE_SNAPSHOTS, IMPORT_VERSIONS})
"""The actions that read or write a bucket's snapshots and history.

They are not S3 actions, so that policies which were written for current objects do not grant them: neither `s3:*` nor
`NotAction` does. `*` grants them in an identity policy. A bucket policy can only grant `READ_SNAPSHOTS`, and only by
its exact name, because `s3:*` allows replacing that policy.
"""

_BY_LOWER = {action.lower(): action for action in ACTIONS}


class _ActionMatcher:
    """Matches a wildcard pattern against all action names of one service simultaneously, because a policy may have a
    thousand patterns.

    It is a nondeterministic automaton in one integer: a bit is set if the pattern so far matches a name up to that
    position.
    """

    def __init__(self, names: list[str]) -> None:
        text = "".join(f"{name.lower()}\n" for name in names)
        positions: dict[str, int] = {}
        for position, each in enumerate(text):
            positions[each] = positions.get(each, 0) | 1 << position
        self._ends = positions.pop("\n")
        self._positions = positions
        self._inside = (1 << len(text)) - 1 - self._ends
        self._starts = (self._ends << 1 | 1) & self._inside
        self._names = [(name, text.index(f"{name.lower()}\n") + len(name)) for name in names]

        # Cache the lookup, because many patterns match the same set of action names.
        self._cached_names_ending_at = lru_cache(maxsize=1024)(self._names_ending_at_positions)

    def _names_ending_at_positions(self, positions: int) -> frozenset[str]:
        bits = f"{positions:0{self._ends.bit_length()}b}"
        return frozenset([name for name, end in self._names if bits[-1 - end] == "1"])

    def actions_matching_pattern(self, pattern: str) -> frozenset[str]:
        """Return the action names that match a lower-case pattern."""
        reached = self._starts
        for each in pattern:
            if each == "*":  # `*` matches any text: the carry sets a name's bits from its first matched position on
                reached |= (self._inside + (reached & self._inside)) ^ self._inside
            else:
                reached = (reached & (self._inside if each == "?" else self._positions.get(each, 0))) << 1
            if not reached:
                return frozenset()
        return self._cached_names_ending_at(reached & self._ends)


@cache
def _matcher_for_service(service: str) -> _ActionMatcher:
    return _ActionMatcher([action for action in ACTIONS if action.startswith(f"{service}:")])


_OTHER_SERVICES = """
    apigateway athena cloudfront cloudtrail cloudwatch cognito-identity dynamodb ec2 ecr ecs eks elasticmapreduce es
    events firehose glue kinesis kms lakeformation lambda logs organizations rds redshift s3-object-lambda s3-outposts
    s3express s3tables sagemaker secretsmanager sns sqs ssm states tag xray
"""

OTHER_SERVICES = frozenset(_OTHER_SERVICES.split())
"""Well-known AWS services that this store does not implement, so no request matches their actions, except for two `kms`
actions. Any other service prefix may be a typo."""


@lru_cache(maxsize=4096)
def expand_action_pattern(pattern: str) -> frozenset[str]:
    """Return the actions that an `Action` pattern matches, ignoring case. The result may be empty.

    Raises PolicyFault if the pattern does not have the form of an action.
    """
    lower = pattern.lower()
    if lower in _BY_LOWER:
        return frozenset({_BY_LOWER[lower]})
    if lower == "*":
        return frozenset(ACTIONS)
    service, colon, name = lower.partition(":")
    if not colon or not name or "*" in service or "?" in service:
        raise PolicyFault(
            f"{format_json_value(pattern)} is not an action; write SERVICE:NAME, such as s3:GetObject, or *"
        )
    return (
        _matcher_for_service(service).actions_matching_pattern(lower)
        if service in ("s3", "iam", "kms", "sts", "trilith")
        else frozenset()
    )


def cluster_actions_in_patterns(patterns: Iterable[str]) -> frozenset[str]:
    """Return the `CLUSTER_ACTIONS` that these `Action` patterns match explicitly, that is, by any pattern other than
    `*`."""
    return CLUSTER_ACTIONS & frozenset[str]().union(
        *(expand_action_pattern(pattern) for pattern in patterns if pattern != "*")
    )


def expand_action_pattern_strictly(pattern: str) -> frozenset[str]:
    """Return the actions that an `Action` pattern matches. Raises PolicyFault if it matches none, unless it belongs to
    a well-known AWS service."""
    found = expand_action_pattern(pattern)
    if not found and pattern.lower().partition(":")[0] not in OTHER_SERVICES:
        # People often write the name of the API operation instead of the action.
        needed = action_for_operation(pattern.removeprefix("s3:"))
        near = [needed] if needed in ACTIONS else get_close_matches(pattern, ACTIONS, 1)
        raise PolicyFault(
            f"{format_json_value(pattern)} matches no action of s3, iam or sts"
            + (f"; did you mean {near[0]}?" if near else "")
        )
    return found


_OPERATIONS_BY_ACTION = {
    "CreateBucketMetadataTableConfiguration": "CreateBucketMetadataConfiguration",
    "DeleteBucketMetadataTableConfiguration": "DeleteBucketMetadataConfiguration",
    "DeleteObject": "DeleteObjects",
    "GetAccelerateConfiguration": "GetBucketAccelerateConfiguration",
    "GetAnalyticsConfiguration": "GetBucketAnalyticsConfiguration ListBucketAnalyticsConfigurations",
    "GetBucketCORS": "GetBucketCors",
    "GetBucketMetadataTableConfiguration": "GetBucketMetadataConfiguration",
    "GetBucketNotification": "GetBucketNotificationConfiguration",
    "GetBucketObjectLockConfiguration": "GetObjectLockConfiguration",
    "GetBucketPublicAccessBlock": "GetPublicAccessBlock",
    "GetEncryptionConfiguration": "GetBucketEncryption",
    "GetIntelligentTieringConfiguration": (
        "GetBucketIntelligentTieringConfiguration ListBucketIntelligentTieringConfigurations"
    ),
    "GetInventoryConfiguration": "GetBucketInventoryConfiguration ListBucketInventoryConfigurations",
    "GetLifecycleConfiguration": "GetBucketLifecycleConfiguration",
    "GetMetricsConfiguration": "GetBucketMetricsConfiguration ListBucketMetricsConfigurations",
    "GetObject": "GetPart HeadObject SelectObjectContent",
    "GetReplicationConfiguration": "GetBucketReplication",
    "ListAllMyBuckets": "ListBuckets",
    "ListBucket": "CreateSession HeadBucket ListObjects ListObjectsV2",
    "ListBucketMultipartUploads": "ListMultipartUploads",
    "ListBucketVersions": "ListObjectVersions",
    "ListMultipartUploadParts": "ListParts",
    "PutAccelerateConfiguration": "PutBucketAccelerateConfiguration",
    "PutAnalyticsConfiguration": "DeleteBucketAnalyticsConfiguration PutBucketAnalyticsConfiguration",
    "PutBucketCORS": "DeleteBucketCors PutBucketCors",
    "PutBucketNotification": "PutBucketNotificationConfiguration",
    "PutBucketObjectLockConfiguration": "PutObjectLockConfiguration",
    "PutBucketOwnershipControls": "DeleteBucketOwnershipControls",
    "PutBucketPublicAccessBlock": "DeletePublicAccessBlock PutPublicAccessBlock",
    "PutBucketTagging": "DeleteBucketTagging",
    "PutEncryptionConfiguration": "DeleteBucketEncryption PutBucketEncryption",
    "PutIntelligentTieringConfiguration": (
        "DeleteBucketIntelligentTieringConfiguration PutBucketIntelligentTieringConfiguration"
    ),
    "PutInventoryConfiguration": "DeleteBucketInventoryConfiguration PutBucketInventoryConfiguration",
    "PutLifecycleConfiguration": "DeleteBucketLifecycle PutBucketLifecycleConfiguration",
    "PutMetricsConfiguration": "DeleteBucketMetricsConfiguration PutBucketMetricsConfiguration",
    "PutObject": (
        "CompleteMultipartUpload CopyObject CreateMultipartUpload PostObject RenameObject UploadPart UploadPartCopy"
    ),
    "PutReplicationConfiguration": "DeleteBucketReplication PutBucketReplication",
}
"""Maps actions to the S3 operations that need them, where the two names differ. Operations that only directory buckets
have (CreateSession, RenameObject) use the closest action."""

_ACTION_BY_OPERATION = {
    name: f"s3:{action}" for action, names in _OPERATIONS_BY_ACTION.items() for name in names.split()
}


@lru_cache(maxsize=64)
def action_for_operation(operation: str, *, version: bool = False) -> str:
    """Return the policy action that an S3 operation needs. Set `version` if the request specifies a version id.

    The operation may need other actions too, such as reading the source of a copy, or setting tags and ACLs.
    """
    action = _ACTION_BY_OPERATION.get(operation, f"s3:{operation}")
    if version and (of_version := action.replace("Object", "ObjectVersion", 1)) in ACTIONS:
        return of_version
    return action
