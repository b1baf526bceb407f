"""Builds the principal for the session or access key of an LDAP or OpenID Connect user, using the current policies."""

from api.core.access.external import ExternalUser, LdapUser, iam_name_for_external_identity
from api.core.access.identities import compile_stored_policy, session_condition_keys
from api.core.access.policies.decision import Caller
from api.core.access.principal import Principal, account_id
from api.core.access.sessions import Session
from api.protocols.iam.external.permissions import PermissionCollector
from api.protocols.iam.ldap.directory import directory_unavailable_error
from api.protocols.iam.ldap.users import LdapUsers
from cluster.config import Config
from cluster.errors import Refused
from metaraft.protocol.client import AccessMetadata
lazy from api.protocols.iam.external.web import add_oidc_user_permissions


class ExternalUsers:
    """Builds the principals of LDAP and OpenID Connect users. `account` is the canonical id of the root account."""

    def __init__(self, config: Config, meta: AccessMetadata, account: str) -> None:
        self.ldap = LdapUsers(config, meta, account)
        self._issuers = config.oidc
        self._meta = meta
        self._account = account

    async def resolve_principal(
        self, user: ExternalUser, session: Session | None, key_policy: str, deadline: float
    ) -> Principal:
        """Return the principal of an external user, with the user's current policies.

        The principal has no `aws:username`, so that it cannot impersonate an IAM user. Raises Refused
        (InvalidCredentials, AccessDenied) if the user has lost access, and Unavailable if the directory or the metadata
        cannot be read.
        """
        permissions, number = PermissionCollector(self._meta, self._account, deadline), account_id(self._account)
        if isinstance(user, LdapUser):
            kind, unique = "ldap", user.name
            await self.ldap.add_permissions(permissions, user, session.issued_s if session else 0)
        else:
            kind, unique = "oidc", iam_name_for_external_identity(user)
            await add_oidc_user_permissions(permissions, user, self._issuers)
        if not permissions.policies:
            raise Refused("InvalidCredentials", f"the user {user.name} has no policy")
        for key in ("ldap:groups", "jwt:groups"):  # MinIO's policies use aws:groups for either key
            if key in permissions.facts:
                permissions.facts["aws:groups"] = permissions.facts[key]
            elif key in permissions.unknown:
                permissions.unknown.add("aws:groups")
        arn, sender = f"arn:aws:sts::{number}:{kind}-user/{unique}", f"{kind}:{unique}"
        caller = Caller(
            "session",
            self._account,
            number,
            arn,
            arn,
            identity_policies=tuple(permissions.policies),
            boundary=permissions.boundary,
            session_policies=tuple(compile_stored_policy(one, "identity") for one in session.policies)
            if session
            else (),
            key_policy=compile_stored_policy(key_policy, "identity") if key_policy else None,
            facts={"aws:userid": sender, **permissions.facts, **(session_condition_keys(session) if session else {})},
        )
        if needed := ", ".join(sorted(permissions.unknown & caller.condition_keys)):  # a Deny may depend on these keys
            reason = f"a policy depends on the condition key {needed}, which is not known for these credentials"
            raise directory_unavailable_error(reason) if kind == "ldap" else Refused("InvalidCredentials", reason)
        return Principal(
            self._account,
            "user",
            f"{kind}:{user.name}",
            identity=caller,
            session=session,
            subjects=tuple(sorted(permissions.subjects)),
            sender=sender,
            rates=permissions.rates,
            external=user,
        )
