"""The claims of a web identity before a trust policy: those from UserInfo, and why a policy refuses them. Pure.

For a role, only the console asks UserInfo, because only there the access token is known to belong to this client. It
passes the claims to AssumeRoleWithWebIdentity in the parameter `USER_INFO`, sealed and bound to the ID token.
"""

import base64

import msgspec

from api.core.access.policies.condition_keys import Claim, claim_keys
from api.core.access.policies.document import Policy
from api.protocols.iam.protocol.arns import invalid
from cluster.errors import Corrupt
from cluster.sealing import Sealer

USER_INFO = "TrilithUserInfo"


def seal_claims(sealer: Sealer, token: str, claims: tuple[Claim, ...]) -> str:
    """The value of `USER_INFO`."""
    return base64.urlsafe_b64encode(sealer.seal(msgspec.json.encode(claims).decode(), f"claims {token}")).decode()


def open_claims(sealer: Sealer, token: str, sealed: str) -> tuple[Claim, ...]:
    """The claims in `USER_INFO`. Raises Refused (ValidationError)."""
    try:
        text = sealer.unseal(base64.urlsafe_b64decode(sealed), f"claims {token}")
    except (ValueError, Corrupt):
        raise invalid(f"only the console can set {USER_INFO}") from None
    return msgspec.json.decode(text, type=tuple[Claim, ...])


def why_not_trusted(trust: Policy, provider: str, claims: tuple[Claim, ...]) -> str:
    """What the closest statement lacks in these claims of `provider`. Empty if the claims are not the cause."""
    facts, prefix = claim_keys(provider, claims), f"{provider.lower()}:"
    unmet = [
        [one.key for one in statement.conditions if one.key.startswith(prefix) and not one.holds(facts)]
        for statement in trust.allowing("sts:AssumeRoleWithWebIdentity")
        if any(name.endswith(f":oidc-provider/{provider}") for name in statement.principals)
    ]
    if not unmet:
        return f"its trust policy does not name the issuer {provider}"
    return " and ".join(
        f"the claim {key.removeprefix(prefix)} {'has no accepted value' if key in facts else 'is missing'}"
        for key in min(unmet, key=len)
    )


def restricting_claims(policy: Policy, provider: str, claims: tuple[Claim, ...]) -> set[str]:
    """The names of the missing claims with which a policy might allow less than it does without them."""
    facts, prefix = claim_keys(provider, claims), f"{provider.lower()}:"
    found = set[str]()
    for statement in policy.statements:
        conditions = [one for one in statement.conditions if one.key.startswith(prefix) and not one.variables]
        if statement.allows and all(one.holds(facts) for one in conditions):
            found.update(one.key for one in conditions)
        elif not statement.allows and all(one.holds(facts) for one in conditions if one.key in facts):
            found.update(statement.keys)
    return {key.removeprefix(prefix) for key in found - facts.keys() if key.startswith(prefix)}
