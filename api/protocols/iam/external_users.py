"""Finds the principal of an external user's session or access key, by the rules in force."""

from api.core.access.external import ExternalUser, LdapUser, stand_in_name
from api.core.access.identities import compiled, session_facts
from api.core.access.policies.decision import Caller
from api.core.access.principal import Principal, account_id
from api.core.access.sessions import Session
from api.protocols.iam.external.permissions import Rights
from api.protocols.iam.ldap.directory import unavailable
from api.protocols.iam.ldap.users import LdapUsers
from cluster.config import Config
from cluster.errors import Refused
from metaraft.protocol.client import AccessMetadata


class ExternalUsers:
    """`account` is root's."""

    def __init__(self, config: Config, meta: AccessMetadata, account: str) -> None:
        self.ldap = LdapUsers(config, meta, account)
        self._issuers = config.oidc
        self._meta = meta
        self._account = account

    async def open(self, user: ExternalUser, session: Session | None, key_policy: str, deadline: float) -> Principal:
        """The principal has no `aws:username`, by which it could pass for an IAM user.

        Raises Refused (InvalidCredentials, AccessDenied), Unavailable.
        """
        rights, number = Rights(self._meta, self._account, deadline), account_id(self._account)
        if isinstance(user, LdapUser):
            kind, unique = "ldap", user.name
            await self.ldap.add_rights(rights, user, session.issued_s if session else 0)
        else:
            from api.protocols.iam.external.web import add_rights  # most clusters have no issuer

            kind, unique = "oidc", stand_in_name(user)
            await add_rights(rights, user, self._issuers)
        if not rights.policies:
            raise Refused("InvalidCredentials", f"{user.name} has no policy")
        for key in ("ldap:groups", "jwt:groups"):  # MinIO's policies have one more name for both
            if key in rights.facts:
                rights.facts["aws:groups"] = rights.facts[key]
            elif key in rights.unknown:
                rights.unknown.add("aws:groups")
        arn, sender = f"arn:aws:sts::{number}:{kind}-user/{unique}", f"{kind}:{unique}"
        caller = Caller(
            "session",
            self._account,
            number,
            arn,
            arn,
            identity_policies=tuple(rights.policies),
            boundary=rights.boundary,
            session_policies=tuple(compiled(one, "identity") for one in session.policies) if session else (),
            key_policy=compiled(key_policy, "identity") if key_policy else None,
            facts={"aws:userid": sender, **rights.facts, **(session_facts(session) if session else {})},
        )
        if needed := ", ".join(sorted(rights.unknown & caller.condition_keys)):  # a Deny may rest on them
            reason = f"a policy depends on {needed}, which is not known for these credentials"
            raise unavailable(reason) if kind == "ldap" else Refused("InvalidCredentials", reason)
        return Principal(
            self._account,
            "user",
            f"{kind}:{user.name}",
            identity=caller,
            session=session,
            subjects=tuple(sorted(rights.subjects)),
            sender=sender,
            rates=rights.rates,
            external=user,
        )
