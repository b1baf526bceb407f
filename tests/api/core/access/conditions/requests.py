"""A request for each operation of S3, S3 Control, IAM and STS that is served, by the action that it needs.

The requests name what `scene` creates. `{NAME}` in them stands for a word of the scene.
"""

from collections import defaultdict
from dataclasses import dataclass, field, replace

from api.core.access.policies.actions import ACTIONS, action_for_operation
from api.protocols.iam.protocol.request import ANY_PARAMETERS
from api.protocols.iam.protocol.responses import VERSIONS
from api.protocols.s3.protocol.operations import OPERATIONS
from tests.api.protocols.iam.local_iam import LocalIam
from tests.api.protocols.iam.sdk import document, trust
from tests.api.protocols.s3.example_requests import EXAMPLES


@dataclass(frozen=True)
class Ask:
    """A request. For IAM and STS, `parameters` are those of its form."""

    name: str
    service: str = "s3"
    method: str = "POST"
    target: str = "/"
    body: str = ""
    headers: dict[str, str] = field(default_factory=dict)
    parameters: dict[str, str] = field(default_factory=dict)

    def with_query(self, query: str) -> Ask:
        return replace(self, target=f"{self.target}{'&' if '?' in self.target else '?'}{query}") if query else self


POLICY_ARN = "arn:aws:iam::{account}:policy/team/managed"
BOUNDARY_ARN = "arn:aws:iam::{account}:policy/team/boundary"
TAG = {"Tags.member.1.Key": "Project", "Tags.member.1.Value": "moon"}
_TAG_XML = "<Tags><Tag><Key>Project</Key><Value>moon</Value></Tag></Tags>"

_VALUES = {
    "UserName": "target",
    "NewUserName": "renamed",
    "GroupName": "target",
    "RoleName": "target",
    "InstanceProfileName": "target",
    "PolicyName": "inline",
    "PolicyDocument": document("s3:GetObject"),
    "AssumeRolePolicyDocument": trust("{account}"),
    "PolicyArn": "arn:aws:iam::{account}:policy/managed",  # the keys have the stored path, not this one
    "PermissionsBoundary": "arn:aws:iam::{account}:policy/other/boundary",
    "VersionId": "v1",
    "AccessKeyId": "{target_key}",
    "Status": "Inactive",
    "OpenIDConnectProviderArn": "arn:aws:iam::{account}:oidc-provider/{provider}",
    "Url": "https://login.example.com",
    "RoleArn": "arn:aws:iam::{account}:role/target",
    "RoleSessionName": "work",
    "ExternalId": "outside",
    "SourceIdentity": "ann@example.com",
    "Name": "guest",
    "WebIdentityToken": "{token}",
}
_LISTS = {
    "Tags": TAG,
    "TagKeys": {"TagKeys.member.1": "Project"},
    "TransitiveTagKeys": {"TransitiveTagKeys.member.1": "Project"},
}


def _of_s3() -> list[tuple[str, Ask]]:
    found = []
    for operation in OPERATIONS:
        if operation.support != "not implemented":
            example = EXAMPLES[operation.name]
            ask = Ask(operation.name, "s3", example.method, example.target, example.body, example.headers)
            found.append((action_for_operation(ask.name), ask))
            if (of_version := action_for_operation(ask.name, version=True)) != action_for_operation(
                ask.name
            ) and ask.method != "POST":
                found.append((of_version, ask.with_query("versionId=null")))
    tags, account = "/v20180820/tags/arn%3Aaws%3As3%3A%3A%3Abucket", {"x-amz-account-id": "{account}"}
    control = [
        Ask("ListTagsForResource", "s3", "GET", tags, "", account),
        Ask("TagResource", "s3", "POST", tags, f"<TagResourceRequest>{_TAG_XML}</TagResourceRequest>", account),
        Ask("UntagResource", "s3", "DELETE", f"{tags}?tagKeys=Project", "", account),
    ]
    region = "<LocationConstraint>eu-west-1</LocationConstraint>"
    configuration = f"<CreateBucketConfiguration>{region}{_TAG_XML}</CreateBucketConfiguration>"
    found = [(action, replace(ask, body=configuration) if ask.name == "CreateBucket" else ask) for action, ask in found]
    return found + [(f"s3:{ask.name}", ask) for ask in control]


def _of_iam() -> list[tuple[str, Ask]]:
    found = {}
    for name, operation in LocalIam().dialect._operations.items():
        action, names = f"{operation.service}:{name}", set(operation.parameters)
        if ANY_PARAMETERS in names:
            names = {"UserName"} if ACTIONS[action] == "user" else {"OpenIDConnectProviderArn", "Url"}
            names |= {"TagKeys"} if name.startswith("Untag") else {"Tags"}
        given = {"Action": name, "Version": VERSIONS[operation.service]}
        given |= {each: _VALUES[each] for each in names & _VALUES.keys()}
        for each in names & _LISTS.keys():
            given |= _LISTS[each]
        if name == "UpdateAssumeRolePolicy":
            given["PolicyDocument"] = _VALUES["AssumeRolePolicyDocument"]
        found[action] = Ask(name, operation.service, parameters=given)
    del found["sts:GetCallerIdentity"]  # no policy can deny it
    del found["sts:AssumeRoleWithClientGrants"]  # it has neither a caller nor a role whose policy could
    also = [
        ("iam:PassRole", "iam:AddRoleToInstanceProfile"),
        *((f"iam:Tag{kind}", f"iam:Create{kind}") for kind in ("Policy", "InstanceProfile", "User", "Role")),
        *((f"sts:{needed}", by) for needed in ("TagSession", "SetSourceIdentity") for by in _ASSUMING),
    ]
    return [*found.items(), *((needed, found[by]) for needed, by in also)]


_ASSUMING = ("sts:AssumeRole", "sts:AssumeRoleWithWebIdentity")

REQUESTS: dict[str, list[Ask]] = defaultdict(list)
for _action, _ask in (*_of_s3(), *_of_iam()):
    REQUESTS[_action].append(_ask)
REQUESTS = dict(REQUESTS)
