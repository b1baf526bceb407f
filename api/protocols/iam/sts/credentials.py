"""Temporary credentials for users (STS: GetSessionToken, GetFederationToken, GetCallerIdentity)."""

import re

from api.core.access.external import LdapUser, WebUser
from api.core.access.policies.condition_keys import Claim
from api.core.access.policies.decision import decide
from api.core.access.sessions import Session, new_temporary_credentials, seal_session
from api.protocols.iam.protocol.arns import validation_error
from api.protocols.iam.protocol.authorization import access_denied_error
from api.protocols.iam.protocol.request import IamRequest, Operations, define_operation
from api.protocols.iam.protocol.responses import time_element
from api.protocols.iam.sts.attributes import SessionAttributes
from api.protocols.iam.sts.session_policies import merge_session_policies
from api.protocols.s3.protocol.xml import element, group

DURATION_S_MIN = 900
USER_SESSION_S_MAX = 129_600
ROOT_SESSION_S_MAX = 3600
"""The maximum session duration for an account's root user (STS: GetSessionToken)."""

_DEFAULT_DURATION_S = 43_200
_NO_ATTRIBUTES = SessionAttributes()
_SESSION_NAME = re.compile(r"[A-Za-z0-9_+=,.@-]{2,64}")

DENY_ALL_POLICY = '{"Version":"2012-10-17","Statement":[{"Effect":"Deny","Action":"*","Resource":"*"}]}'


async def get_caller_identity(request: IamRequest) -> str:
    """Handle the STS action GetCallerIdentity, which requires no permission."""
    caller = request.caller
    user_id = caller.account_id if caller.kind == "root" else str(caller.facts["aws:userid"])
    return element("Arn", caller.arn) + element("UserId", user_id) + element("Account", caller.account_id)


async def get_session_token(request: IamRequest) -> str:
    """Handle the STS action GetSessionToken, which returns temporary credentials with the caller's permissions.

    The action needs no Allow, but a policy can deny it.
    """
    most = ROOT_SESSION_S_MAX if request.caller.kind == "root" else USER_SESSION_S_MAX
    duration_s = request.int_parameter(
        "DurationSeconds", min(_DEFAULT_DURATION_S, most), DURATION_S_MIN, USER_SESSION_S_MAX
    )
    authorize_session_as_caller(request, "sts:GetSessionToken")
    return await issue_temporary_credentials(request, min(duration_s, most))


async def get_federation_token(request: IamRequest) -> str:
    """Handle the STS action GetFederationToken, which returns temporary credentials for a federated user.

    The credentials have only the permissions that both the request's policies and the caller's policies allow.
    """
    name = check_session_name("Name", request.required_parameter("Name"))
    duration_s = request.int_parameter("DurationSeconds", _DEFAULT_DURATION_S, DURATION_S_MIN, USER_SESSION_S_MAX)
    _require_long_term_credentials(request)
    number = request.caller.account_id
    arn = f"arn:aws:sts::{number}:federated-user/{name}"
    attributes = requested_session_attributes(request)
    await request.authorize_arn(arn, attributes.facts)
    if attributes.tags:
        await request.authorize_arn(arn, attributes.facts, "TagSession")
    policies = await merge_session_policies(request, request.account) or (DENY_ALL_POLICY,)
    most = ROOT_SESSION_S_MAX if request.caller.kind == "root" else USER_SESSION_S_MAX
    user = element("FederatedUserId", f"{number}:{name}") + element("Arn", arn)
    made = await issue_temporary_credentials(
        request, min(duration_s, most), name=name, policies=policies, attributes=attributes
    )
    return made + group("FederatedUser", user)


def check_session_name(field: str, name: str) -> str:
    """Check that a session name is valid, and return it. Raises Refused (ValidationError) otherwise."""
    if not _SESSION_NAME.fullmatch(name):
        raise validation_error(
            f"{field} {name[:80]!r} is not valid: it must consist of 2 to 64 letters, digits and any of _+=,.@-"
        )
    return name


def requested_session_attributes(request: IamRequest) -> SessionAttributes:
    """Return the session tags and the source identity in the request's parameters.

    Raises Refused (ValidationError, PackedPolicyTooLarge) if they are invalid or too large.
    """
    tags, transitive = tuple(request.tags().items()), tuple(request.list_parameter("TransitiveTagKeys"))
    return SessionAttributes(tags, transitive, request.parameters.get("SourceIdentity", ""))


def authorize_session_as_caller(request: IamRequest, *actions: str) -> None:
    """Check that the caller may create temporary credentials that have the caller's own permissions.

    Raises Refused (AccessDenied) if the caller already has temporary credentials, or if a policy denies one of the
    actions.
    """
    _require_long_term_credentials(request)
    for action in actions:
        decision = decide(request.caller, action, "*", request.facts)
        if decision.by == "statement" and not decision.allowed:
            raise access_denied_error(request.caller, action, "*", str(decision))


def _require_long_term_credentials(request: IamRequest) -> None:
    if request.call.principal.session is not None:
        raise access_denied_error(
            request.caller, f"sts:{request.action}", "*", "this action cannot be called with session credentials"
        )


async def issue_temporary_credentials(
    request: IamRequest,
    duration_s: int,
    *,
    role_id: str = "",
    name: str = "",
    policies: tuple[str, ...] = (),
    provider: str = "",
    claims: tuple[Claim, ...] = (),
    attributes: SessionAttributes = _NO_ATTRIBUTES,
    ldap: LdapUser | None = None,
    web: WebUser | None = None,
) -> str:
    """Create temporary credentials, and return them as the XML element `Credentials`.

    They expire no later than the caller's access key or sign-in. `Session` describes the arguments.
    """
    key = await request.caller_long_term_key()
    made, now = new_temporary_credentials(), int(request.services.now())
    parent, mark, expires_s = "", b"", now + duration_s
    if key is not None:
        parent, mark = request.services.keyring.secret_fingerprint(key.principal)
        expires_s = int(min(expires_s, key.expires_at))
    elif (signed_in := request.call.principal.session) is not None:  # or a chain of roles would outlast the sign-in
        expires_s = min(expires_s, signed_in.expires_s)
    about = (claims, attributes.tags, attributes.transitive, attributes.source_identity, ldap, web)
    session = Session(made.secret_key, now, expires_s, parent, mark, role_id, name, policies, provider, *about)
    return group(
        "Credentials",
        element("AccessKeyId", made.access_key),
        element("SecretAccessKey", made.secret_key),
        element("SessionToken", seal_session(request.services.sealer, made.access_key, session)),
        time_element("Expiration", session.expires_s * 1000),
    )


OPERATIONS: Operations = {
    "GetCallerIdentity": define_operation(get_caller_identity, service="sts"),
    "GetSessionToken": define_operation(get_session_token, "DurationSeconds", "sts"),
    "GetFederationToken": define_operation(get_federation_token, "Name DurationSeconds Policy PolicyArns Tags", "sts"),
}
