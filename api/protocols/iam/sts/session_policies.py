"""Session policies, which limit the permissions of temporary credentials (the parameters `Policy` and `PolicyArns`)."""

import json

from api.core.access.policies.document import parse
from api.protocols.iam.entities.aws_policies import read_compiled_policy
from api.protocols.iam.protocol.arns import parse_policy_arn, validation_error
from api.protocols.iam.protocol.request import IamRequest
from cluster.errors import Refused

SESSION_POLICIES_MAX = 10
"""The maximum number of managed policies for one session (STS: PolicyArns)."""

SESSION_CHARACTERS_MAX = 2048
"""The maximum total length of a session's policies (STS: Policy). They are in the session token, which every request
carries."""

_VERSION = "2012-10-17"


async def merge_session_policies(request: IamRequest, account: str) -> tuple[str, ...]:
    """Merge the request's session policies into one document, and return it as a tuple that is empty if there are none.

    Managed policies are looked up in `account`. Raises Refused (MalformedPolicy, PackedPolicyTooLarge, NoSuchEntity,
    ValidationError).
    """
    arns = request.list_parameter("PolicyArns", "arn")
    if len(arns) > SESSION_POLICIES_MAX:
        raise validation_error(f"PolicyArns has {len(arns)} policies; the maximum is {SESSION_POLICIES_MAX}")
    policies = [request.policy_parameter("Policy")] if "Policy" in request.parameters else []
    policies += [await read_compiled_policy(request, parse_policy_arn(arn, account)) for arn in arns]
    if not policies:
        return ()
    if len(policies) == 1 and policies[0].translation and len(policies[0].text) <= SESSION_CHARACTERS_MAX:
        return (policies[0].text,)  # keep the policy as written for MinIO, because its translation may be much longer
    found = [json.loads(policy.translation or policy.text) for policy in policies]
    if len(found) > 1 and any(each.get("Version") != _VERSION for each in found):
        raise validation_error(f"if a session has several policies, they must all have the Version {_VERSION}")
    statements = [statement for each in found for statement in _statements_without_sid(each["Statement"])]
    version = {"Version": found[0]["Version"]} if "Version" in found[0] else {}
    text = json.dumps({**version, "Statement": statements}, separators=(",", ":"), ensure_ascii=False)
    if len(text) > SESSION_CHARACTERS_MAX:
        raise Refused(
            "PackedPolicyTooLarge",
            f"the policies of the session have {len(text)} characters; the maximum is {SESSION_CHARACTERS_MAX}",
        )
    parse(text, "identity")  # only checks that the merged policy is valid
    return (text,)


def _statements_without_sid(given: dict[str, object] | list[dict[str, object]]) -> list[dict[str, object]]:
    """Return the statements without their `Sid`, because ids must be unique in the merged document."""
    listed = given if isinstance(given, list) else [given]
    return [{name: value for name, value in statement.items() if name != "Sid"} for statement in listed]
