"""The built-in managed policies that every account has (`arn:aws:iam::aws:policy/NAME`).

They include AWS's policies for S3 and IAM, rewritten as our own documents with the same effect here, three policies
specific to Trilith, and five with the names and effects of MinIO's. A built-in policy is stored in the metadata when it
is first attached.
"""

import json

from blake3 import blake3

from api.core.access.identities import compile_stored_policy
from api.core.access.policies.document import Policy
from api.protocols.iam.protocol.arns import parse_policy_arn
from api.protocols.iam.protocol.own_keys import OWN_USER_ARNS
from api.protocols.iam.protocol.request import IamRequest
from cluster.errors import Refused, suppress_refused
from metaraft.protocol.iam.commands import CreatePolicy
from metaraft.protocol.iam.model import AWS_ACCOUNT, Entity, ManagedPolicy, PolicyVersion
from metaraft.protocol.iam.queries import GetEntity, GetPolicyDocument

_CREATED_MS = 1_767_225_600_000  # 2026-01-01, an arbitrary creation date that is only displayed


def _build_allow_policy_document(*actions: str, on: str | tuple[str, ...] = "*") -> str:
    statement = {"Effect": "Allow", "Action": actions, "Resource": on}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


_DENY_ALL = {"Version": "2012-10-17", "Statement": [{"Effect": "Deny", "Action": "*", "Resource": "*"}]}
_POWER_USER = {
    "Version": "2012-10-17",
    "Statement": [
        {"Effect": "Allow", "NotAction": "iam:*", "Resource": "*"},
        {"Effect": "Allow", "Action": ["iam:ListRoles", "iam:GetAccountSummary"], "Resource": "*"},
    ],
}

_CLUSTER_READ_ACTIONS = ("trilith:ReadNamedKeys", "trilith:ReadStatus", "trilith:ReadTargets", "trilith:ReadUsers")

_BUCKETS = ("arn:aws:s3:::*",)

MINIO_POLICIES = {
    "consoleAdmin": (
        "Grants the same permissions as ClusterAdministrator.",
        _build_allow_policy_document("*", "trilith:*"),
    ),
    "diagnostics": (
        "Allows reading the status and the metrics of the cluster.",
        _build_allow_policy_document("trilith:ReadStatus"),
    ),
    "readonly": (
        "Allows reading objects, but not listing them.",
        _build_allow_policy_document("s3:GetBucketLocation", "s3:GetObject", "s3:GetObjectVersion", on=_BUCKETS),
    ),
    "readwrite": ("Allows all actions on buckets and objects.", _build_allow_policy_document("s3:*", on=_BUCKETS)),
    "writeonly": ("Allows uploading objects.", _build_allow_policy_document("s3:PutObject", on=_BUCKETS)),
}

DOCUMENTS: dict[str, tuple[str, str]] = MINIO_POLICIES | {
    "AWSDenyAll": ("Denies all actions.", json.dumps(_DENY_ALL)),
    "AdministratorAccess": ("Allows all actions in the account.", _build_allow_policy_document("*")),
    "AmazonS3FullAccess": ("Allows all actions on buckets and objects.", _build_allow_policy_document("s3:*")),
    "AmazonS3ReadOnlyAccess": (
        "Allows reading buckets and objects.",
        _build_allow_policy_document("s3:Get*", "s3:List*"),
    ),
    "ClusterAdministrator": (
        "Allows administering the cluster, and all actions in the account.",
        _build_allow_policy_document("*", "trilith:*"),
    ),
    "ClusterReadOnly": (
        "Allows viewing the cluster, its users and the names of buckets, but not objects.",
        _build_allow_policy_document(*_CLUSTER_READ_ACTIONS, "iam:Get*", "iam:List*", "s3:ListAllMyBuckets"),
    ),
    "IAMFullAccess": (
        "Allows all actions on users, groups, roles and policies.",
        _build_allow_policy_document("iam:*"),
    ),
    "IAMReadOnlyAccess": (
        "Allows reading users, groups, roles and policies.",
        _build_allow_policy_document("iam:Get*", "iam:List*"),
    ),
    "IAMUserChangePassword": (
        "Allows users to change their own password.",
        _build_allow_policy_document("iam:ChangePassword"),
    ),
    "ManageOwnKeys": (
        "Allows users to create, change and delete their own access keys.",
        _build_allow_policy_document("iam:*AccessKey*", on=OWN_USER_ARNS),
    ),
    "PowerUserAccess": (
        "Allows all actions except changing users, groups, roles and policies.",
        json.dumps(_POWER_USER),
    ),
    "ReadOnlyAccess": (
        "Allows reading everything in the account.",
        _build_allow_policy_document("s3:Get*", "s3:List*", "iam:Get*", "iam:List*", "sts:GetCallerIdentity"),
    ),
}
"""The description and the document of each built-in policy, keyed by policy name."""


def overrides_built_in_policy(name: str) -> bool:
    """Return whether an account's own policy with this name takes precedence over the built-in policy of the same name
    when a command refers to a policy by name, as in MinIO."""
    return name.lower() in map(str.lower, MINIO_POLICIES)


def find_built_in_policy(name: str) -> ManagedPolicy | None:
    """Return the built-in IAM policy with this name, or None."""
    if name not in DOCUMENTS:
        return None
    return ManagedPolicy(
        policy_id="ANPA" + blake3(name.encode()).hexdigest()[:17].upper(),
        account=AWS_ACCOUNT,
        name=name,
        description=DOCUMENTS[name][0],
        created_ms=_CREATED_MS,
        changed_ms=_CREATED_MS,
        versions=(PolicyVersion(1, _CREATED_MS),),
    )


async def read_policy(request: IamRequest, policy: Entity) -> ManagedPolicy:
    """Return a managed policy, either built in or stored. Raises Refused (NoSuchEntity) if it does not exist."""
    of_aws = policy.account == AWS_ACCOUNT
    found = find_built_in_policy(policy.name) if of_aws else (await request.read(GetEntity(policy))).policy
    if found is None:
        raise Refused("NoSuchEntity", f"Policy {policy.name} does not exist or is not attachable.")
    return found


async def read_compiled_policy(request: IamRequest, policy: Entity) -> Policy:
    """Return the compiled default version of a managed policy, for an authorization decision.

    Raises Refused (NoSuchEntity) if the policy does not exist.
    """
    if policy.account == AWS_ACCOUNT and policy.name in DOCUMENTS:
        return compile_stored_policy(DOCUMENTS[policy.name][1], "identity")
    return compile_stored_policy((await request.read_for_authorization(GetPolicyDocument(policy))).document, "identity")


def require_modifiable_policy(request: IamRequest) -> Entity:
    """Return the policy in the parameter `PolicyArn`, for an action that modifies it.

    Raises Refused (AccessDenied) if it is a built-in policy.
    """
    policy = parse_policy_arn(request.required_parameter("PolicyArn"), request.account)
    if policy.account == AWS_ACCOUNT:
        raise Refused("AccessDenied", f"the policy {policy.name} is built in and cannot be changed")
    return policy


async def store_built_in_policy(request: IamRequest, policy: Entity) -> None:
    """Store a built-in policy in the metadata unless it is already stored. Does nothing for other policies.

    Raises Refused (NoSuchEntity).
    """
    found = find_built_in_policy(policy.name) if policy.account == AWS_ACCOUNT else None
    if found is None:
        return
    try:
        await request.read(GetEntity(policy))
    except Refused as error:
        if error.code != "NoSuchEntity":
            raise
        with suppress_refused("EntityAlreadyExists"):
            await request.commit(CreatePolicy(found, DOCUMENTS[policy.name][1]))
