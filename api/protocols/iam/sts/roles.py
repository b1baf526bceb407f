"""Assuming roles (STS: AssumeRole, AssumeRoleWithWebIdentity). The role's trust policy must allow the caller."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

from api.core.access.identities import compiled
from api.core.access.policies.condition_keys import SESSION_CLAIMS, Claim, claim_keys, entity_tag_keys
from api.core.access.policies.decision import Caller, decide_assume_role
from api.core.access.policies.decision import Role as Assumed
from api.core.access.policies.document import Policy
from api.core.access.principal import Facts, account_id
from api.protocols.iam.protocol.arns import arn_of, invalid, parse_role_arn
from api.protocols.iam.protocol.authorization import refusal
from api.protocols.iam.protocol.request import IamRequest, Operations, operation
from api.protocols.iam.sts.accounts import Accounts
from api.protocols.iam.sts.attributes import Attributes
from api.protocols.iam.sts.claims import USER_INFO, open_claims, why_not_trusted
from api.protocols.iam.sts.credentials import DURATION_S_MIN, credentials, requested_attributes, session_name
from api.protocols.iam.sts.session_policies import session_policies
from api.protocols.iam.sts.web_identity import Issuers
from api.protocols.iam.sts.without_role import assume_own_rights, names_account, names_no_role
from api.protocols.s3.protocol.xml import element, group, optional
from cluster.errors import Refused
from metaraft.protocol.iam.model import SESSION_S_MAX, SESSION_S_MIN, Entity, Role
from metaraft.protocol.iam.queries import GetEntity

CHAINED_SESSION_S_MAX = 3600
"""The maximum session duration for a role that is assumed by another role (STS: AssumeRole)."""

_COMMON = "RoleArn RoleSessionName DurationSeconds Policy PolicyArns"


@dataclass(frozen=True, slots=True)
class RoleHandlers:
    """Handles the STS actions AssumeRole, AssumeRoleWithWebIdentity and AssumeRoleWithClientGrants."""

    accounts: Accounts
    issuers: Issuers
    like_minio: bool

    def table(self) -> Operations:
        """Return the operations, keyed by action name."""
        parameters = f"{_COMMON} WebIdentityToken WebIdentityAccessToken ProviderId {USER_INFO}"
        web = operation(self.assume_with_web_identity, parameters, "sts", public=True)
        return {
            "AssumeRole": operation(self.assume, f"{_COMMON} ExternalId SourceIdentity Tags TransitiveTagKeys", "sts"),
            "AssumeRoleWithWebIdentity": web,
            "AssumeRoleWithClientGrants": operation(self._assume_policies, f"{_COMMON} Token", "sts", public=True),
        }

    async def assume(self, request: IamRequest) -> str:
        """Handle the STS action AssumeRole."""
        if await names_no_role(request, self.accounts, like_minio=self.like_minio):
            return await assume_own_rights(request)
        facts = {"sts:externalid": request.given["ExternalId"]} if "ExternalId" in request.given else {}
        name = session_name("RoleSessionName", request.text("RoleSessionName"))

        async def caller() -> Caller:
            return (await request.services.gate.caller(request.call)).caller

        attributes = (await requested_attributes(request)).after(request.call.principal.session)
        role = await self._permitted(request, caller, {**facts, "sts:rolesessionname": name}, attributes)
        return await _session(request, role, name, attributes)

    async def assume_with_web_identity(self, request: IamRequest) -> str:
        """Handle the STS action AssumeRoleWithWebIdentity. A token from a configured issuer replaces the request
        signature."""
        if self.issuers.giving_policies and not await names_account(request, self.accounts):
            return await self._assume_policies(request)
        name = session_name("RoleSessionName", request.text("RoleSessionName"))
        identity = await self.issuers.verify(token := request.text("WebIdentityToken"), request.services.now())
        claims = identity.claims
        if USER_INFO in request.given:
            claims += open_claims(request.services.sealer, token, request.given[USER_INFO])
        number, _ = parse_role_arn(request.text("RoleArn"))
        provider = f"arn:aws:iam::{number}:oidc-provider/{identity.provider}"
        found = Caller("federated", provider=provider)

        async def caller() -> Caller:
            return found

        facts = claim_keys(identity.provider, claims) | {"sts:rolesessionname": name}
        explain = partial(why_not_trusted, provider=identity.provider, claims=claims)
        role = await self._permitted(request, caller, facts, identity.attributes, explain)
        described = (
            element("SubjectFromWebIdentityToken", identity.subject)
            + element("Audience", identity.audience)
            + element("Provider", provider)
        )
        kept = tuple(claim for claim in claims if claim[0] in SESSION_CLAIMS)
        return await _session(request, role, name, identity.attributes, provider, kept) + described

    async def _assume_policies(self, request: IamRequest) -> str:
        from api.protocols.iam.sts.by_policies import assume_policies  # imported lazily because it is slow

        return await assume_policies(request, self.issuers, like_minio=self.like_minio)

    async def _permitted(
        self,
        request: IamRequest,
        caller: Callable[[], Awaitable[Caller]],
        facts: Facts,
        attributes: Attributes,
        explain: Callable[[Policy], str] | None = None,
    ) -> Role:
        """Check that the caller may assume the requested role with these session attributes, and return the role.

        Raises Refused (AccessDenied) otherwise. The error does not reveal whether the role exists, so the reason that
        `explain` finds in the trust policy goes only to the audit log.
        """
        given = request.text("RoleArn")
        number, name = parse_role_arn(given)
        meta, action = request.services.meta, f"sts:{request.action}"
        request.call.notes.attempt(action, given)
        while True:
            revision = meta.access_revision
            sender = await caller()
            try:
                account = await self.accounts.find(number, request.call)
                role = (await request.peek(GetEntity(Entity("role", account, name)))).role
            except Refused as error:
                if error.code != "NoSuchEntity":
                    raise
                raise refusal(sender, action, given, "there is no such role, or it does not trust the caller") from None
            assert role is not None, "GetEntity for a role must return a role"
            if request.call.authority.is_unchanged(meta, revision):
                break
        trusted = Assumed(arn_of(role), role.account, account_id(role.account), compiled(role.trust_policy, "trust"))
        facts = {**request.facts, **facts, **attributes.facts, **entity_tag_keys(role.tags)}
        decision = decide_assume_role(sender, action, trusted, facts)
        request.call.notes.decide(action, given, decision, allowed=decision.allowed)
        if not decision.allowed and explain is not None and (cause := explain(trusted.trust_policy)):
            request.call.notes.refuse(cause)
        if not decision.allowed or trusted.arn != given:
            raise refusal(sender, action, given, "there is no such role, or it does not trust the caller")
        for needed in attributes.actions:
            if not (decision := decide_assume_role(sender, needed, trusted, facts)).allowed:
                request.call.notes.decide(needed, given, decision, allowed=False)
                raise refusal(sender, needed, given, str(decision))
        return role


async def _session(
    request: IamRequest,
    role: Role,
    name: str,
    attributes: Attributes,
    provider: str = "",
    claims: tuple[Claim, ...] = (),
) -> str:
    most = min(role.session_s_max, SESSION_S_MAX)
    session = request.call.principal.session
    if session is not None and session.has_own_rights:
        most = min(most, CHAINED_SESSION_S_MAX)
    duration_s = request.number("DurationSeconds", SESSION_S_MIN, DURATION_S_MIN, SESSION_S_MAX)
    if duration_s > most:
        raise invalid(
            f"the requested DurationSeconds {duration_s} exceeds {most}, the maximum session duration for this role"
        )
    policies = await session_policies(request, role.account)
    made = await credentials(
        request,
        duration_s,
        role_id=role.role_id,
        name=name,
        policies=policies,
        provider=provider,
        claims=claims,
        attributes=attributes,
    )
    arn = f"arn:aws:sts::{account_id(role.account)}:assumed-role/{role.name}/{name}"
    assumed = element("AssumedRoleId", f"{role.role_id}:{name}") + element("Arn", arn)
    return made + group("AssumedRoleUser", assumed) + optional("SourceIdentity", attributes.source_identity or None)
