"""The managed policies that every account has (`arn:aws:iam::aws:policy/NAME`): those of AWS that are about S3 and IAM,
as documents of our own with the same effect here, three of Trilith, and five with the names and effects of MinIO's. One
is stored when it is attached for the first time."""

import json

from blake3 import blake3

from api.core.access.identities import compiled
from api.core.access.new_policies import parse_new
from api.core.access.policies.document import Policy
from api.protocols.iam.protocol.arns import parse_policy_arn
from api.protocols.iam.protocol.own_keys import OWN_USER
from api.protocols.iam.protocol.request import IamRequest
from cluster.errors import Refused, suppress_refused
from metaraft.protocol.iam.commands import CreatePolicy
from metaraft.protocol.iam.model import AWS_ACCOUNT, Entity, ManagedPolicy, PolicyVersion
from metaraft.protocol.iam.queries import GetEntity, GetPolicyDocument

_CREATED_MS = 1_767_225_600_000  # 2026-01-01: the day is only shown


def _allow(*actions: str, on: str | tuple[str, ...] = "*") -> str:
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

_CLUSTER_READS = ("trilith:ReadNamedKeys", "trilith:ReadStatus", "trilith:ReadTargets", "trilith:ReadUsers")

_BUCKETS = ("arn:aws:s3:::*",)

OF_MINIO = {
    "consoleAdmin": ("The same as ClusterAdministrator.", _allow("*", "trilith:*")),
    "diagnostics": ("Reading the status and the metrics of the cluster.", _allow("trilith:ReadStatus")),
    "readonly": (
        "Reading objects, without listing them.",
        _allow("s3:GetBucketLocation", "s3:GetObject", "s3:GetObjectVersion", on=_BUCKETS),
    ),
    "readwrite": ("Everything with buckets and objects.", _allow("s3:*", on=_BUCKETS)),
    "writeonly": ("Uploading objects.", _allow("s3:PutObject", on=_BUCKETS)),
}

DOCUMENTS: dict[str, tuple[str, str]] = OF_MINIO | {
    "AWSDenyAll": ("Denies everything.", json.dumps(_DENY_ALL)),
    "AdministratorAccess": ("Everything in the account.", _allow("*")),
    "AmazonS3FullAccess": ("Everything with buckets and objects.", _allow("s3:*")),
    "AmazonS3ReadOnlyAccess": ("Reading buckets and objects.", _allow("s3:Get*", "s3:List*")),
    "ClusterAdministrator": ("Administering the cluster, and everything in the account.", _allow("*", "trilith:*")),
    "ClusterReadOnly": (
        "Looking at the cluster, its users and the names of buckets; no objects.",
        _allow(*_CLUSTER_READS, "iam:Get*", "iam:List*", "s3:ListAllMyBuckets"),
    ),
    "IAMFullAccess": ("Everything with users, groups, roles and policies.", _allow("iam:*")),
    "IAMReadOnlyAccess": ("Reading users, groups, roles and policies.", _allow("iam:Get*", "iam:List*")),
    "IAMUserChangePassword": ("Changing one's own password.", _allow("iam:ChangePassword")),
    "ManageOwnKeys": (
        "Creating, changing and deleting one's own access keys.",
        _allow("iam:*AccessKey*", on=OWN_USER),
    ),
    "PowerUserAccess": ("Everything except changes of users, groups, roles and policies.", json.dumps(_POWER_USER)),
    "ReadOnlyAccess": (
        "Reading everything in the account.",
        _allow("s3:Get*", "s3:List*", "iam:Get*", "iam:List*", "sts:GetCallerIdentity"),
    ),
}
"""Description and document by name."""


def replaces_built_in(name: str) -> bool:
    """Whether commands prefer an account's policy of this name to the built-in one, as MinIO does."""
    return name.lower() in map(str.lower, OF_MINIO)


def aws_policy(name: str) -> ManagedPolicy | None:
    """The policy of that name, or None."""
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
    """A managed policy. Raises Refused (NoSuchEntity)."""
    of_aws = policy.account == AWS_ACCOUNT
    found = aws_policy(policy.name) if of_aws else (await request.read(GetEntity(policy))).policy
    if found is None:
        raise Refused("NoSuchEntity", f"Policy {policy.name} does not exist or is not attachable.")
    return found


async def managed_policy(request: IamRequest, policy: Entity) -> Policy:
    """The version in force of a managed policy, for a decision. Raises Refused (NoSuchEntity)."""
    if policy.account == AWS_ACCOUNT and policy.name in DOCUMENTS:
        return compiled(DOCUMENTS[policy.name][1], "identity")
    return compiled((await request.peek(GetPolicyDocument(policy))).document, "identity")


def own_policy(request: IamRequest) -> Entity:
    """The policy that an action is to change. Raises Refused (AccessDenied) for those of AWS_ACCOUNT."""
    policy = parse_policy_arn(request.text("PolicyArn"), request.account)
    if policy.account == AWS_ACCOUNT:
        raise Refused("AccessDenied", f"the policy {policy.name} belongs to all accounts and cannot be changed")
    return policy


async def store_aws_policy(request: IamRequest, policy: Entity) -> None:
    """Store a policy of AWS_ACCOUNT that may not have been attached yet. Raises Refused (NoSuchEntity, LevelTooLow)."""
    found = aws_policy(policy.name) if policy.account == AWS_ACCOUNT else None
    if found is None:
        return
    try:
        await request.read(GetEntity(policy))
    except Refused as error:
        if error.code != "NoSuchEntity":
            raise
        await parse_new(request.services.meta, DOCUMENTS[policy.name][1], "identity")
        with suppress_refused("EntityAlreadyExists"):
            await request.commit(CreatePolicy(found, DOCUMENTS[policy.name][1]))
