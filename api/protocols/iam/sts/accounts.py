"""Finds accounts by the 12 digits that ARNs have.

The digits are a hash of the canonical id, so all accounts are read once, and again when a number is not among them: an
account is never removed and made again under the same canonical id.
"""

from api.core.access.call import Call
from api.core.access.principal import account_id
from api.core.operations.permissions.accounts import all_accounts
from cluster.errors import Refused
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.queries.chunks import GetSpace


class Accounts:
    """Canonical ids by number."""

    def __init__(self, meta: AccessMetadata, operator: str) -> None:
        """`operator`: the canonical id of the operator's account, which is no user's."""
        self._meta = meta
        self._known = {account_id(operator): operator}
        self._revision = 0

    async def find(self, number: str, call: Call) -> str:
        """The canonical id of an account. Raises Refused (NoSuchEntity), Unavailable."""
        if number not in self._known:
            await call.read(self._meta, GetSpace())  # any read returns the access revision
            if (revision := self._meta.access_revision) != self._revision:  # each new account raises it
                self._known |= await all_accounts(self._meta, call)
                self._revision = revision
        if number not in self._known:
            raise Refused("NoSuchEntity", f"there is no account {number}")
        return self._known[number]
