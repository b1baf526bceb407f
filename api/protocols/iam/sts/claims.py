"""Passes UserInfo claims to STS, and explains why a trust policy refuses a web identity. Does no I/O.

When a role is assumed, only the console queries the UserInfo endpoint, because only the console knows that the access
token belongs to this client. It passes the claims to AssumeRoleWithWebIdentity in the parameter `USER_INFO`, encrypted
and bound to the ID token.

If the UserInfo endpoint fails, the sign-in fails, because a missing claim could void a Deny.
"""

import base64

import msgspec

from api.core.access.policies.condition_keys import Claim, claim_condition_keys
from api.core.access.policies.document import Policy
from api.protocols.iam.protocol.arns import validation_error
from cluster.errors import Corrupt
from cluster.sealing import Sealer
from cluster.text import decode_base64url

USER_INFO = "TrilithUserInfo"


def seal_claims(sealer: Sealer, token: str, claims: tuple[Claim, ...]) -> str:
    """Encrypt claims and bind them to an ID token. Return the value for the parameter `USER_INFO`."""
    return base64.urlsafe_b64encode(sealer.seal(msgspec.json.encode(claims).decode(), f"claims {token}")).decode()


def unseal_claims(sealer: Sealer, token: str, sealed: str) -> tuple[Claim, ...]:
    """Decrypt and return the claims in the parameter `USER_INFO`.

    Raises Refused (ValidationError) if this cluster did not encrypt them for this ID token.
    """
    try:
        text = sealer.unseal(decode_base64url(sealed), f"claims {token}")
    except ValueError, Corrupt:
        raise validation_error(f"only the web console can set the parameter {USER_INFO}") from None
    return msgspec.json.decode(text, type=tuple[Claim, ...])


def explain_trust_refusal(trust: Policy, provider: str, claims: tuple[Claim, ...]) -> str:
    """Explain which claims fail the conditions of the trust policy's closest matching statement.

    Returns an empty string if the claims are not the cause of the refusal.
    """
    facts, prefix = claim_condition_keys(provider, claims), f"{provider.lower()}:"
    unmet = [
        [one.key for one in statement.conditions if one.key.startswith(prefix) and not one.holds(facts)]
        for statement in trust.statements_allowing("sts:AssumeRoleWithWebIdentity")
        if any(name.endswith(f":oidc-provider/{provider}") for name in statement.principals)
    ]
    if not unmet:
        return f"the role's trust policy does not list the issuer {provider}"
    return " and ".join(
        f"the claim {key.removeprefix(prefix)} {'has no accepted value' if key in facts else 'is missing'}"
        for key in min(unmet, key=len)
    )
