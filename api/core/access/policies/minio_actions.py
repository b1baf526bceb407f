"""MinIO's policy actions, and the actions that the same requests need in Trilith. Does no I/O.

Sources: MinIO's documentation, 'Access Management'; the responses of MinIO 2025-01 to a user with each single action.
"""

from collections.abc import Iterable
from fnmatch import fnmatchcase

VERSION_ACTIONS = {
    "s3:DeleteObject": "s3:DeleteObjectVersion",
    "s3:DeleteObjectTagging": "s3:DeleteObjectVersionTagging",
    "s3:GetObject": "s3:GetObjectVersion",
    "s3:GetObjectTagging": "s3:GetObjectVersionTagging",
    "s3:ListBucket": "s3:ListBucketVersions",
    "s3:PutObjectTagging": "s3:PutObjectVersionTagging",
}
"""Maps each action that also covers versions in MinIO to the separate action that IAM has for versions."""

IMPLIED_ACTIONS = VERSION_ACTIONS | {
    "s3:GetBucketPolicy": "s3:GetBucketAcl s3:GetBucketWebsite",
    "s3:PutBucketPolicy": "s3:PutBucketAcl",
}
"""Maps an action to the additional S3 actions that it implies in MinIO, on the same resources."""

IMPLIED_OBJECT_ACTIONS = {
    "s3:GetBucketPolicy": ("s3:GetObjectAcl", "s3:GetObjectVersionAcl"),
    "s3:PutBucketPolicy": ("s3:PutObjectAcl", "s3:PutObjectVersionAcl"),
}
"""Maps a bucket action to the object actions that it implies in MinIO, on all objects of the bucket."""

_ATTACH_POLICY_ACTIONS = "AttachGroupPolicy AttachUserPolicy DetachGroupPolicy DetachUserPolicy"

ADMIN_ACTION_EQUIVALENTS = {
    "admin:AddUserToGroup": "AddUserToGroup CreateGroup",
    "admin:AttachUserOrGroupPolicy": _ATTACH_POLICY_ACTIONS,
    "admin:CreatePolicy": "CreatePolicy CreatePolicyVersion DeletePolicyVersion",
    "admin:CreateServiceAccount": "CreateAccessKey",
    "admin:CreateUser": "CreateAccessKey CreateUser",
    "admin:DataUsageInfo": "trilith:ReadStatus",
    "admin:DeletePolicy": "DeletePolicy DeletePolicyVersion",
    "admin:DeleteUser": "DeleteAccessKey DeleteUser",
    "admin:DisableGroup": "PutGroupPolicy",
    "admin:DisableUser": "PutUserPolicy UpdateAccessKey",
    "admin:EnableGroup": "DeleteGroupPolicy",
    "admin:EnableUser": "DeleteUserPolicy UpdateAccessKey",
    "admin:GetBucketQuota": "trilith:ReadStatus",
    "admin:GetGroup": "GetGroup ListAttachedGroupPolicies",
    "admin:GetPolicy": "GetGroupPolicy GetPolicy GetPolicyVersion GetUserPolicy",
    "admin:GetUser": "GetUser ListAttachedUserPolicies ListGroupsForUser",
    "admin:ListGroups": "ListGroups",
    "admin:ListServiceAccounts": "ListAccessKeys",
    "admin:ListUserPolicies": "GetPolicyVersion ListEntitiesForPolicy ListPolicies",
    "admin:ListUsers": "ListAttachedUserPolicies ListGroupsForUser ListUsers",
    "admin:Prometheus": "trilith:ReadStatus",
    "admin:RemoveServiceAccount": "DeleteAccessKey",
    "admin:RemoveUserFromGroup": "DeleteGroup RemoveUserFromGroup",
    "admin:ServerInfo": "trilith:ReadStatus",
    "admin:SetBucketQuota": "trilith:ManageQuotas",
    "admin:StorageInfo": "trilith:ReadStatus",
    "admin:UpdatePolicyAssociation": _ATTACH_POLICY_ACTIONS,
    "admin:UpdateServiceAccount": "UpdateAccessKey",
}
"""Maps each MinIO admin action to the actions that it grants outside MinIO's admin API, such as in the console. Names
without a service prefix are IAM actions."""

PARTIAL_ACTIONS = {
    "s3:DeleteBucketCors": "s3:PutBucketCORS",
    "s3:ForceDeleteBucket": "s3:DeleteBucket",
    "s3:ListenBucketNotification": "s3:ListBucket",
}
"""Maps each MinIO action that covers only some of the requests of an S3 action to that S3 action."""

_OTHER_MINIO_ACTIONS = {
    "admin": """
        BandwidthMonitor CancelBatchJob ConfigUpdate ConsoleLog Decommission DescribeBatchJob ExportBucketMetadata
        ExportIAM ForceUnlock GetBucketTarget Heal ImportBucketMetadata ImportIAM InspectData KMSCreateKey KMSKeyStatus
        LicenseInfo ListBatchJobs ListTemporaryAccounts ListTier OBDInfo Profiling Rebalance ReplicationDiff ServerTrace
        ServerUpdate ServiceFreeze ServiceRestart ServiceStop SetBucketTarget SetTier SiteReplicationAdd
        SiteReplicationDisable SiteReplicationInfo SiteReplicationOperation SiteReplicationRemove SiteReplicationResync
        StartBatchJob TopLocksInfo
    """,
    "kms": """
        API AssignPolicy AuditLog CreateKey DeleteIdentity DeleteKey DeletePolicy DescribeIdentity DescribePolicy
        DescribeSelfIdentity ErrorLog GetPolicy ImportKey KeyStatus ListIdentities ListKeys ListPolicies Metrics
        SetPolicy Status Version
    """,
    "s3": "HeadBucket ListenNotification PutObjectFanOut ResetBucketReplicationState",
}

MINIO_ONLY_ACTIONS = (
    *ADMIN_ACTION_EQUIVALENTS,
    *PARTIAL_ACTIONS,
    *(f"{service}:{name}" for service, names in _OTHER_MINIO_ACTIONS.items() for name in names.split()),
)
"""All actions that only MinIO has."""


def match_minio_actions(patterns: Iterable[str]) -> set[str]:
    """Return the MinIO-specific actions that these `Action` patterns match."""
    lower = [pattern.lower() for pattern in patterns if "[" not in pattern]
    return {name for name in MINIO_ONLY_ACTIONS for pattern in lower if fnmatchcase(name.lower(), pattern)}
