"""Looks up the accounts, users and roles that policies and ACLs refer to.

A grant to a principal that does not exist must be refused, because somebody else could take that name later.
"""

from dataclasses import dataclass

from api.core.access.call import Call
from api.core.access.identities import unique_entity_id
from api.core.access.policies.document import Policy
from api.core.access.policies.principals import is_reusable_principal_name
from api.core.access.principal import account_id
from api.core.operations.commits import read
from cluster.errors import Refused, suppress_refused
from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.iam.model import Entity, EntityKind, Role, User
from metaraft.protocol.iam.queries import GetEntity
from metaraft.protocol.queries.users import GetUser, ListUsers


@dataclass(frozen=True, slots=True)
class Accounts:
    """Looks up accounts, users and roles. `root` is the canonical id of the operator's account."""

    meta: AccessMetadata
    root: str

    async def exists(self, canonical_id: str, call: Call) -> bool:
        """Return whether an account with this canonical id exists."""
        if canonical_id == self.root:
            return True
        found = await self._run_query_or_none(GetUser(canonical_id), call)
        return found is not None and not found.user.account

    async def find_by_email(self, email: str, call: Call) -> str | None:
        """Return the canonical id of the account of the user with this email address, or None if there is no such
        user."""
        found = await self._run_query_or_none(GetUser(email=email), call)
        return None if found is None else found.user.account_id

    async def bind_policy_to_principal_ids(self, policy: Policy, call: Call) -> Policy:
        """Bind a policy to the users and roles that currently have the names of its principals, so that later owners of
        those names gain nothing.

        Raises Refused (MalformedPolicy) if a principal does not exist. Services, identity providers and federated users
        are not looked up.
        """
        principals = sorted(policy.principals)
        accounts = {account_id(self.root): self.root, account_id(call.principal.name): call.principal.name}
        wanted = {name: number for name in principals if (number := _parse_account_id(name))}
        if not accounts.keys() >= {*wanted.values()}:
            accounts |= await all_accounts(self.meta, call)
        incarnations: dict[str, str] = {}
        for name in principals:
            number = wanted.get(name, "")
            if name.startswith("CanonicalUser:"):
                found = await self.exists(name.partition(":")[2], call)
            elif number in accounts and is_reusable_principal_name(name):
                entity = await self._find_principal_by_arn(accounts[number], name, call)
                found = entity is not None
                if entity is not None:
                    incarnations[name] = unique_entity_id(entity)
            else:
                found = not number or number in accounts
            if not found:
                raise Refused("MalformedPolicy", f"Invalid principal in policy: there is no {name[:200]!r}")
        return policy.bind(tuple(incarnations[name] for name in policy.user_and_role_names))

    async def _find_principal_by_arn(self, account: str, arn: str, call: Call) -> User | Role | None:
        """Return the user or role that an ARN refers to, or None if the account does not have it."""
        kind, _, path = arn.split(":", 5)[5].partition("/")
        if kind == "assumed-role":
            role = await self._find_entity("role", account, path.partition("/")[0], call)
            return role if role is not None and role.name == path.partition("/")[0] else None
        found = await self._find_entity("user" if kind == "user" else "role", account, path.rpartition("/")[2], call)
        return found if found is not None and found.path[1:] + found.name == path else None

    async def _find_entity(self, kind: EntityKind, account: str, name: str, call: Call) -> User | Role | None:
        found = await self._run_query_or_none(GetEntity(Entity(kind, account, name)), call)
        return None if found is None else found.user or found.role

    async def _run_query_or_none[A](self, query: Query[A], call: Call) -> A | None:
        with suppress_refused("NoSuchUser", "NoSuchEntity"):
            return await read(self.meta, query, call)
        return None


async def all_accounts(meta: AccessMetadata, call: Call) -> dict[str, str]:
    """Return the canonical ids of all users that are separate accounts, keyed by their 12-digit account id (a hash of
    the canonical id)."""
    found: dict[str, str] = {}
    after, more = "", True
    while more:
        page = await read(meta, ListUsers(after, LIST_LIMIT_MAX, accounts_only=True), call)
        found |= {account_id(user.canonical_id): user.canonical_id for user, _ in page.users if not user.account}
        after, more = page.users[-1][0].name if page.users else after, page.more
    return found


def _parse_account_id(principal: str) -> str:
    """Return the 12-digit account id in the name of a principal, or an empty string if the name has none."""
    if principal.startswith("arn:"):
        return principal.split(":")[4]
    return principal if principal.isdigit() else ""
