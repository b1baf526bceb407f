"""Assigns an IAM role to a user who signed in through an OpenID Connect issuer. It calls this process's
AssumeRoleWithWebIdentity, as any client could."""

import re
import time
from copy import replace
from dataclasses import dataclass
from urllib.parse import urlencode

import msgspec

from api.core.access.policies.condition_keys import Claim
from api.core.access.sessions import Session, new_temporary_credentials, open_session
from api.protocols.iam.external.permissions import PermissionCollector
from api.protocols.iam.protocol.arns import entity_arn
from api.protocols.iam.protocol.responses import VERSIONS
from api.protocols.iam.sts.claims import USER_INFO, seal_claims
from api.protocols.s3.protocol import xml
from api.runtime.http.messages import Handler, InMemoryBody, Request
from cluster.errors import Refused, Unavailable, suppress_refused
from cluster.oidc import OidcConfig
from cluster.sealing import Sealer
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.iam.model import Entity, Role
from metaraft.protocol.iam.queries import GetEntity
lazy from api.protocols.iam.external.web import sign_in
lazy from api.protocols.iam.sts.tokens import TokenIdentity

_ACTION = "AssumeRoleWithWebIdentity"
_SHOWN_CLAIMS = ("sub", "email", "email_verified", "groups", "roles")


@dataclass(frozen=True, slots=True)
class RoleAssumer:
    """Assumes IAM roles for users who sign in through an issuer. The roles belong to `account`, the account of the root
    key."""

    meta: AccessMetadata
    iam_api: Handler
    sealer: Sealer
    account: str

    async def assume_role_for_id_token(
        self,
        request: Request,
        config: OidcConfig,
        token: str,
        identity: TokenIdentity,
        user_info: tuple[Claim, ...],
        lasts_s: int,
    ) -> Session:
        """Return a session for the holder of an ID token, valid for at most `lasts_s`. The session has the policies
        that the issuer assigns, or else the first configured role that trusts the user.

        Raises Refused (AccessDenied) if no role trusts the user, Refused (SignInFailed) if assuming a role fails for
        another reason, and Unavailable if the metadata cannot be read.
        """
        identity = replace(identity, claims=identity.claims + user_info)
        if config.assigns_policies_directly:
            return await self._session_from_issuer_policies(request, config, identity, lasts_s)
        reasons, name = [], _session_name(identity)
        given = {
            "RoleSessionName": name,
            "WebIdentityToken": token,
            USER_INFO: seal_claims(self.sealer, token, user_info),
        }
        for role_name in config.roles:
            if (role := await self._find_role(request, role_name)) is None:
                reasons.append(f"{role_name} does not exist")
            elif (session := await self._try_assume_role(request, role, given)) is not None:
                return msgspec.structs.replace(session, expires_s=min(session.expires_s, session.issued_s + lasts_s))
            else:
                reasons.append(f"{role_name} does not trust this user ({request.notes.decision})")
        request.notes.user = name
        shown = "; ".join(
            f"{claim} = {value if isinstance(value, str) else ', '.join(value)}"
            for claim, value in identity.claims
            if claim in _SHOWN_CLAIMS
        )
        raise Refused(
            "AccessDenied",
            f"you cannot assume any of the configured roles: {', '.join(reasons)}. "
            f"The identity provider sent these claims: {shown[:1000]}",
        )

    async def _session_from_issuer_policies(
        self, request: Request, config: OidcConfig, identity: TokenIdentity, lasts_s: int
    ) -> Session:
        request.notes.user, now = _session_name(identity), int(time.time())
        user = await sign_in(PermissionCollector(self.meta, self.account, request.deadline), config, identity.claims)
        return Session(new_temporary_credentials().secret_key, now, now + lasts_s, name=user.name, web=user)

    async def _find_role(self, request: Request, name: str) -> Role | None:
        query = GetEntity(Entity("role", self.account, name))
        with suppress_refused("NoSuchEntity"):
            return (await self.meta.read(query, deadline=request.deadline, trace_id=request.request_id)).role
        return None

    async def _try_assume_role(self, request: Request, role: Role, given: dict[str, str]) -> Session | None:
        action = {"Action": _ACTION, "Version": VERSIONS["sts"], "RoleArn": entity_arn(role)}
        form = urlencode(action | given | {"DurationSeconds": role.session_s_max}).encode()
        request.notes.resource = ""  # cleared so that the logs show only the last IAM role that was tried
        post = replace(request, method="POST", path=b"/", query=b"", body=InMemoryBody(form), length=len(form))
        response = await self.iam_api(post)
        if response.error_code == "AccessDenied":
            return None
        if response.status != 200:
            error = xml.parse(response.body, "ErrorResponse").find("Error")
            message = f"the role {role.name} could not be assumed: {'' if error is None else error.value('Message')}"
            raise (Unavailable if response.status >= 500 else Refused)("SignInFailed", message)
        result = xml.parse(response.body, f"{_ACTION}Response").find(f"{_ACTION}Result")
        made = None if result is None else result.find("Credentials")
        assert made is not None, "a successful AssumeRoleWithWebIdentity always returns credentials"
        return open_session(self.sealer, made.value("AccessKeyId") or "", made.value("SessionToken") or "", time.time())


def _session_name(identity: TokenIdentity) -> str:
    """Return the user's name for the console and the logs. Do not trust this name: users may be able to choose it at
    the issuer."""
    claims = dict(identity.claims)
    named = (claims.get(claim) for claim in ("email", "preferred_username"))
    name = next((text for text in named if isinstance(text, str) and text), identity.subject)
    return re.sub(r"[^A-Za-z0-9_+=,.@-]", "_", name)[:64].ljust(2, "_")
