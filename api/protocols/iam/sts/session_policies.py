"""The policies that a request for temporary credentials limits them by: `Policy` and `PolicyArns`."""

import json

from api.core.access.new_policies import parse_new
from api.protocols.iam.entities.aws_policies import managed_policy
from api.protocols.iam.protocol.arns import invalid, parse_policy_arn
from api.protocols.iam.protocol.request import IamRequest
from cluster.errors import Refused

SESSION_POLICIES_MAX = 10
"""Managed policies of a session (STS: PolicyArns)."""

SESSION_CHARACTERS_MAX = 2048
"""All policies of a session together (STS: Policy). The session token has them, and is sent with each request."""

_VERSION = "2012-10-17"


async def session_policies(request: IamRequest, account: str) -> tuple[str, ...]:
    """One document that allows what one of the policies does, or none. `account`: that of the managed policies.

    Raises Refused: MalformedPolicy, PackedPolicyTooLarge, NoSuchEntity, ValidationError, LevelTooLow.
    """
    arns = request.listed("PolicyArns", "arn")
    if len(arns) > SESSION_POLICIES_MAX:
        raise invalid(f"PolicyArns has {len(arns)} policies; at most {SESSION_POLICIES_MAX} are possible")
    policies = [await request.policy("Policy")] if "Policy" in request.given else []
    policies += [await managed_policy(request, parse_policy_arn(arn, account)) for arn in arns]
    if not policies:
        return ()
    if len(policies) == 1 and policies[0].translation and len(policies[0].text) <= SESSION_CHARACTERS_MAX:
        return (policies[0].text,)  # a translation may be much longer
    found = [json.loads(policy.translation or policy.text) for policy in policies]
    if len(found) > 1 and any(each.get("Version") != _VERSION for each in found):
        raise invalid(f"several policies of a session must all have the Version {_VERSION}")
    statements = [statement for each in found for statement in _statements(each["Statement"])]
    version = {"Version": found[0]["Version"]} if "Version" in found[0] else {}
    text = json.dumps({**version, "Statement": statements}, separators=(",", ":"), ensure_ascii=False)
    if len(text) > SESSION_CHARACTERS_MAX:
        raise Refused(
            "PackedPolicyTooLarge",
            f"the policies of the session have {len(text)} characters; at most {SESSION_CHARACTERS_MAX} are possible",
        )
    await parse_new(request.services.meta, text, "identity")  # a built-in policy may be too new for other processes
    return (text,)


def _statements(given: dict[str, object] | list[dict[str, object]]) -> list[dict[str, object]]:
    """The statements without their ids, which must differ in a document."""
    listed = given if isinstance(given, list) else [given]
    return [{name: value for name, value in statement.items() if name != "Sid"} for statement in listed]
