"""Assuming roles (STS: AssumeRole, AssumeRoleWithWebIdentity). The role's trust policy must allow the caller.

If a caller uses one role to assume a second (role chaining), the new credentials last at most an hour. They end with
the caller's access key and with the second role, but not with the first role.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

from api.core.access.identities import compile_stored_policy
from api.core.access.policies.condition_keys import (
    SESSION_CLAIMS,
    Claim,
    claim_condition_keys,
    entity_tag_condition_keys,
)
from api.core.access.policies.decision import Caller, decide_assume_role
from api.core.access.policies.decision import Role as Assumed
from api.core.access.policies.document import Policy
from api.core.access.principal import ConditionValues, account_id
from api.protocols.iam.protocol.arns import entity_arn, parse_role_arn, validation_error
from api.protocols.iam.protocol.authorization import access_denied_error
from api.protocols.iam.protocol.request import IamRequest, Operations, define_operation
from api.protocols.iam.sts.accounts import AccountNumberCache
from api.protocols.iam.sts.attributes import SessionAttributes
from api.protocols.iam.sts.claims import USER_INFO, explain_trust_refusal, unseal_claims
from api.protocols.iam.sts.credentials import (
    DURATION_S_MIN,
    check_session_name,
    issue_temporary_credentials,
    requested_session_attributes,
)
from api.protocols.iam.sts.session_policies import merge_session_policies
from api.protocols.iam.sts.web_identity import WebIdentityVerifier
from api.protocols.iam.sts.without_role import (
    is_role_missing_or_dummy,
    issue_session_with_own_permissions,
    role_arn_has_known_account,
)
from api.protocols.s3.protocol.xml import element, group, optional_element
from cluster.errors import Refused
from metaraft.protocol.iam.model import SESSION_S_MAX, SESSION_S_MIN, Entity, Role
from metaraft.protocol.iam.queries import GetEntity
lazy from api.protocols.iam.sts.by_policies import assume_without_role

CHAINED_SESSION_S_MAX = 3600
"""The maximum session duration for a role that is assumed by another role (STS: AssumeRole)."""

_COMMON_PARAMETERS = "RoleArn RoleSessionName DurationSeconds Policy PolicyArns"


@dataclass(frozen=True, slots=True)
class RoleHandlers:
    """Handles the STS actions AssumeRole, AssumeRoleWithWebIdentity and AssumeRoleWithClientGrants."""

    accounts: AccountNumberCache
    issuers: WebIdentityVerifier
    like_minio: bool

    def operations(self) -> Operations:
        """Return the operations, keyed by action name."""
        parameters = f"{_COMMON_PARAMETERS} WebIdentityToken WebIdentityAccessToken ProviderId {USER_INFO}"
        web = define_operation(self.assume_with_web_identity, parameters, "sts", public=True)
        return {
            "AssumeRole": define_operation(
                self.assume_role, f"{_COMMON_PARAMETERS} ExternalId SourceIdentity Tags TransitiveTagKeys", "sts"
            ),
            "AssumeRoleWithWebIdentity": web,
            "AssumeRoleWithClientGrants": define_operation(
                self._assume_without_role, f"{_COMMON_PARAMETERS} Token", "sts", public=True
            ),
        }

    async def assume_role(self, request: IamRequest) -> str:
        """Handle the STS action AssumeRole."""
        if await is_role_missing_or_dummy(request, self.accounts, like_minio=self.like_minio):
            return await issue_session_with_own_permissions(request)
        facts = {"sts:externalid": request.parameters["ExternalId"]} if "ExternalId" in request.parameters else {}
        name = check_session_name("RoleSessionName", request.required_parameter("RoleSessionName"))

        async def caller() -> Caller:
            return (await request.services.authorizer.current_principal(request.call)).caller

        attributes = requested_session_attributes(request).inherit_from_session(request.call.principal.session)
        role = await self._authorize_assume_role(request, caller, {**facts, "sts:rolesessionname": name}, attributes)
        return await _create_role_session(request, role, name, attributes)

    async def assume_with_web_identity(self, request: IamRequest) -> str:
        """Handle the STS action AssumeRoleWithWebIdentity. A token from a configured issuer replaces the request
        signature."""
        if self.issuers.policy_issuers and not await role_arn_has_known_account(request, self.accounts):
            return await self._assume_without_role(request)
        name = check_session_name("RoleSessionName", request.required_parameter("RoleSessionName"))
        identity = await self.issuers.verify(
            token := request.required_parameter("WebIdentityToken"), request.services.now()
        )
        claims = identity.claims
        if USER_INFO in request.parameters:
            claims += unseal_claims(request.services.sealer, token, request.parameters[USER_INFO])
        number, _ = parse_role_arn(request.required_parameter("RoleArn"))
        provider = f"arn:aws:iam::{number}:oidc-provider/{identity.provider}"
        found = Caller("federated", provider=provider)

        async def caller() -> Caller:
            return found

        facts = claim_condition_keys(identity.provider, claims) | {"sts:rolesessionname": name}
        explain = partial(explain_trust_refusal, provider=identity.provider, claims=claims)
        role = await self._authorize_assume_role(request, caller, facts, identity.attributes, explain)
        described = (
            element("SubjectFromWebIdentityToken", identity.subject)
            + element("Audience", identity.audience)
            + element("Provider", provider)
        )
        kept = tuple(claim for claim in claims if claim[0] in SESSION_CLAIMS)
        return await _create_role_session(request, role, name, identity.attributes, provider, kept) + described

    async def _assume_without_role(self, request: IamRequest) -> str:
        return await assume_without_role(request, self.issuers, like_minio=self.like_minio)

    async def _authorize_assume_role(
        self,
        request: IamRequest,
        caller: Callable[[], Awaitable[Caller]],
        facts: ConditionValues,
        attributes: SessionAttributes,
        explain: Callable[[Policy], str] | None = None,
    ) -> Role:
        """Check that the caller may assume the requested role with these session attributes, and return the role.

        Raises Refused (AccessDenied) otherwise. The error does not reveal whether the role exists, so the reason that
        `explain` finds in the trust policy goes only to the audit log.
        """
        given = request.required_parameter("RoleArn")
        number, name = parse_role_arn(given)
        meta, action = request.services.meta, f"sts:{request.action}"
        request.call.notes.record_action(action, given)
        while True:
            revision = meta.access_revision
            sender = await caller()
            try:
                account = await self.accounts.find(number, request.call)
                role = (await request.read_for_authorization(GetEntity(Entity("role", account, name)))).role
            except Refused as error:
                if error.code != "NoSuchEntity":
                    raise
                raise access_denied_error(
                    sender, action, given, "there is no such role, or it does not trust the caller"
                ) from None
            assert role is not None, "GetEntity for a role must return a role"
            if request.call.authorization.are_rules_unchanged_since(meta, revision):
                break
        trusted = Assumed(
            entity_arn(role), role.account, account_id(role.account), compile_stored_policy(role.trust_policy, "trust")
        )
        facts = {**request.facts, **facts, **attributes.facts, **entity_tag_condition_keys(role.tags)}
        decision = decide_assume_role(sender, action, trusted, facts)
        request.call.notes.record_decision(action, given, decision, allowed=decision.allowed)
        if not decision.allowed and explain is not None and (cause := explain(trusted.trust_policy)):
            request.call.notes.record_denial(cause)
        if not decision.allowed or trusted.arn != given:
            raise access_denied_error(sender, action, given, "there is no such role, or it does not trust the caller")
        for needed in attributes.required_actions:
            if not (decision := decide_assume_role(sender, needed, trusted, facts)).allowed:
                request.call.notes.record_decision(needed, given, decision, allowed=False)
                raise access_denied_error(sender, needed, given, str(decision))
        return role


async def _create_role_session(
    request: IamRequest,
    role: Role,
    name: str,
    attributes: SessionAttributes,
    provider: str = "",
    claims: tuple[Claim, ...] = (),
) -> str:
    most = min(role.session_s_max, SESSION_S_MAX)
    session = request.call.principal.session
    if session is not None and session.is_role_or_external_user:
        most = min(most, CHAINED_SESSION_S_MAX)
    duration_s = request.int_parameter("DurationSeconds", SESSION_S_MIN, DURATION_S_MIN, SESSION_S_MAX)
    if duration_s > most:
        raise validation_error(
            f"the requested DurationSeconds {duration_s} exceeds {most}, the maximum session duration for this role"
        )
    policies = await merge_session_policies(request, role.account)
    made = await issue_temporary_credentials(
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
    return (
        made
        + group("AssumedRoleUser", assumed)
        + optional_element("SourceIdentity", attributes.source_identity or None)
    )
