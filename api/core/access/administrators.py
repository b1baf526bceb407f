"""Decides who may administer the cluster: the root key, and callers whose policy allows one of the `CLUSTER_ACTIONS`.

Only users and roles of the root key's account qualify, because every other account writes its own policies. Conditions
such as `aws:SourceIp` work as in any other policy. The policies are read again for each request, and the request's
metadata reads and commits confirm that the decision is still valid (`api.core.access.authorization_state`). The root
key needs no query, so it works without a quorum.

An Allow grants these actions only with the prefix `trilith:`, and never through `*` or `NotAction`. The same holds
for a permissions boundary and for the policy of a key. A Deny of `*` does deny them, so whoever can remove such a Deny
restores the administrator's permissions. The actions give no access to buckets.
"""

from api.core.access.call import Call
from api.core.access.keyring import Keyring
from api.core.access.policies.actions import CLUSTER_ACTIONS
from api.core.access.policies.decision import Decision, decide_by_caller_policies
from api.core.access.principal import Context, Principal, access_denied_error
from metaraft.protocol.client import AccessMetadata


class AdminAuthorizer:
    """Authorizes administrative actions by the caller's current policies."""

    def __init__(self, meta: AccessMetadata, keyring: Keyring) -> None:
        self._meta = meta
        self._keyring = keyring

    async def require(self, action: str, call: Call, context: Context) -> None:
        """Check that the caller may perform an administrative action, and mark the call as made by an operator. If the
        action is the empty string, only the root key is allowed.

        Raises Refused (Unauthorized, AccessDenied, InvalidCredentials), Unavailable.
        """

        async def decide(call: Call) -> int:
            while True:
                revision = self._meta.access_revision
                principal = await self._keyring.refresh_principal(
                    call.principal, deadline=call.deadline, trace_id=call.trace_id, fresh=True
                )
                call.update_principal(principal)
                if call.authorization.are_rules_unchanged_since(self._meta, revision):
                    break
            call.notes.decision = decision = self._decide(principal, action, context)
            if not decision.allowed:
                raise access_denied_error(principal, f"do {action}")
            return revision

        if call.principal.kind == "root":
            call.notes.decision = "allowed: the caller is the superuser"
        elif call.principal.kind == "anonymous" or not action:
            raise access_denied_error(call.principal, "manage the cluster")
        else:
            call.authorization.add_decision(self._meta, decide, await decide(call))
        call.administers = True

    def allowed_actions(self, principal: Principal, context: Context) -> list[str]:
        """Return the administrative actions that a principal's policies allow."""
        return sorted(action for action in CLUSTER_ACTIONS if self._decide(principal, action, context).allowed)

    def _decide(self, principal: Principal, action: str, context: Context) -> Decision:
        assert action in CLUSTER_ACTIONS, action
        if principal.name != self._keyring.root:
            return Decision(False, "nothing", "the account of the root key")
        return decide_by_caller_policies(principal.caller, action, "*", context.facts())
