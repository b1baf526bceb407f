"""Looks up accounts by the 12-digit account number in an ARN.

The number is a hash of the canonical id and cannot be reversed. So all accounts are read once, and again when a number
is not among them. The cache is safe because an account is never removed and recreated with the same canonical id.
"""

from api.core.access.call import Call
from api.core.access.principal import account_id
from api.core.operations.permissions.accounts import all_accounts
from cluster.errors import Refused
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.queries.chunks import GetSpace


class AccountNumberCache:
    """A cache that maps account numbers to canonical ids."""

    def __init__(self, meta: AccessMetadata, operator: str) -> None:
        """Create the cache of account numbers. `operator` is the canonical id of the operator's account, which does not
        belong to any user."""
        self._meta = meta
        self._known = {account_id(operator): operator}
        self._revision = 0

    async def find(self, number: str, call: Call) -> str:
        """Return the canonical id of the account with this number.

        Raises Refused (NoSuchEntity) if there is no such account, and Unavailable if the metadata cannot be read.
        """
        if number not in self._known:
            await call.read(self._meta, GetSpace())  # any metadata read updates `access_revision`
            if (revision := self._meta.access_revision) != self._revision:  # creating an account raises this revision
                self._known |= await all_accounts(self._meta, call)
                self._revision = revision
        if number not in self._known:
            raise Refused("NoSuchEntity", f"there is no account {number}")
        return self._known[number]
