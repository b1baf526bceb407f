"""Access with root permissions to the cluster that a declaration is applied to or exported from."""

from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass, field

import msgspec
import trio

from api.core.access.call import Call
from api.core.access.policies.document import Policy
from api.core.access.policies.lint import parse_new_policy
from api.core.access.policies.statements import Kind
from api.core.access.principal import Principal, account_id
from api.core.operations.buckets import Buckets
from api.core.operations.permissions.accounts import Accounts
from api.operator.declarations.schema import Text
from cluster.config import Config
from cluster.errors import UNDECODABLE, Refused, suppress_refused
from cluster.limits import LIST_LIMIT_MAX
from cluster.sealing import Sealer
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.iam.model import Entity, User
from metaraft.protocol.iam.queries import GetEntity
from metaraft.protocol.model import Bucket, Replicated
from metaraft.protocol.queries.users import GetUser, ListUsers

ROOT = ""
"""The name of the root key's account in a declaration. Every other account has the name of its user."""

_ROOT_ACCOUNT_PLACEHOLDER = "${account}"
"""The placeholder in policies for the id of the root account, which differs between clusters."""


@dataclass(frozen=True, slots=True)
class TargetCluster:
    """The cluster that a declaration is applied to or exported from.

    `root` is the canonical id of the root account, and `root_key` its access key. `meta` may be a dry run.
    """

    meta: AccessMetadata
    config: Config
    sealer: Sealer
    root: str
    warnings: list[str] = field(default_factory=list)
    root_key: str = ""

    @property
    def calls(self) -> MetaCalls:
        return MetaCalls(self.meta, self.config.timings)

    @property
    def buckets(self) -> Buckets:
        config = self.config
        key, scheme = config.s3.new_bucket_encryption, Replicated(config.copies)
        return Buckets(self.meta, scheme, trio.current_time, key, config.coded, compress=config.compress)

    def new_call(self, account: str = "") -> Call:
        """Return the context for one operation, with a new deadline. `account` owns what the operation creates."""
        return Call(Principal(account or self.root, "root", "root"), self.calls.deadline(), "")

    async def read[A](self, query: Query[A]) -> A:
        return await self.calls.read(query)

    async def commit[R](self, command: Command[R]) -> R:
        return await self.calls.commit(command)

    async def get_bucket(self, name: str) -> Bucket:
        """Return the bucket `name`. Raises Refused (NoSuchBucket) if it is missing, or is the alias of a snapshot."""
        found = (await self.buckets.find(name, self.new_call())).bucket
        if found.name != name:
            raise Refused("NoSuchBucket", f"{name!r} is the alias of a snapshot, not a bucket")
        return found

    async def list_users(self) -> AsyncIterator[tuple[User, tuple[str, ...]]]:
        """Yield all users, each with its access keys."""
        after, more = "", True
        while more:
            page = await self.read(ListUsers(after, LIST_LIMIT_MAX))
            for user, keys in page.users:
                after = user.name
                yield user, keys
            more = page.more

    async def account_canonical_id(self, name: str) -> str:
        """Return the canonical id of the account `name`.

        Raises Refused if there is no such user (NoSuchEntity), or if the user has no account of its own
        (InvalidArgument).
        """
        if name == ROOT:
            return self.root
        user = (await self.read(GetEntity(Entity("user", "", name)))).user
        if user is None or user.account:
            raise Refused("InvalidArgument", f"the user {name!r} has no account of its own")
        return user.canonical_id

    async def account_name(self, canonical_id: str) -> str | None:
        """Return the name of the account with this canonical id, or None if its user was removed."""
        with suppress_refused("NoSuchUser"):
            return ROOT if canonical_id == self.root else (await self.read(GetUser(canonical_id))).user.name
        return None

    async def parse_policy(self, text: Text | None, kind: Kind, bucket: str = "") -> Policy:
        """Parse a policy from the declaration file, and resolve the names of its principals to the existing users and
        roles.

        Raises Refused (MalformedPolicy) if the policy is missing or invalid.
        """
        if not text:
            raise Refused("MalformedPolicy", "the policy document is missing")
        document = str(text).replace(_ROOT_ACCOUNT_PLACEHOLDER, account_id(self.root))
        with suppress(*UNDECODABLE):  # leave invalid JSON to the policy parser, which reports the line
            document = msgspec.json.format(document, indent=-1)  # white space counts against the size limit
        return await Accounts(self.meta, self.root).bind_policy_to_principal_ids(
            parse_new_policy(document, kind, bucket), self.new_call()
        )

    def format_policy(self, stored: str) -> str:
        """Format a stored policy for a declaration file, with a placeholder for the id of the root account."""
        return stored and msgspec.json.format(stored).replace(account_id(self.root), _ROOT_ACCOUNT_PLACEHOLDER) + "\n"

    async def format_policy_with_principals(self, policy: Policy, kind: Kind, holder: str) -> str:
        """Format a stored policy that has principals for a declaration file.

        If one of the principals was removed, the text ends in an empty line. It then differs from any declared policy,
        so applying the file stores the policy again, with its principals resolved to the current users and roles of
        those names.
        """
        with suppress_refused("MalformedPolicy"):
            if (await self.parse_policy(policy.text, kind, holder)).incarnations == policy.incarnations:
                return self.format_policy(policy.text)
        self.warnings.append(f"the stored policy of {holder} refers to a user or a role that was removed since")
        return self.format_policy(policy.text) + "\n"
