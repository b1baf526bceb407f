"""What every user may do with its own keys under `s3.like_minio`. Pure.

These permissions count as one more identity policy. So a Deny, a permissions boundary and the policy of a key limit
them.
"""

import json
from dataclasses import replace

from api.core.access.identities import compiled
from api.core.access.policies.condition_keys import CALL
from api.core.access.policies.decision import Attached, Caller
from api.core.access.principal import Facts, Principal

OWN_USER = ("arn:aws:iam::*:user/${aws:username}", "arn:aws:iam::*:user/*/${aws:username}")

_ACTIONS = ("iam:*AccessKey*", "iam:GetUser", "iam:ListAttachedUserPolicies", "iam:ListGroupsForUser")
_DOCUMENT = json.dumps(
    {"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": _ACTIONS, "Resource": OWN_USER}}
)

_OF_EVERY_KEY = {"admin:CreateServiceAccount", "admin:ListServiceAccounts", "admin:RemoveServiceAccount"}
_OF_MAIN_KEY = _OF_EVERY_KEY | {"admin:CreateUser", "admin:GetUser"}
"""The key with the user's name may also change its secret. That key has these permissions in IAM and the console
too."""


def with_own_keys(principal: Principal, facts: Facts) -> Caller:
    """The caller with these permissions, if they cover the request. As in MinIO, a user without any policy lacks
    them."""
    caller, calls = principal.caller, {*facts.get(CALL, ())}
    is_main_key = principal.access_key == caller.facts.get("aws:username")
    is_covered = calls <= _OF_MAIN_KEY if is_main_key else calls & _OF_EVERY_KEY
    if principal.external and principal.session and not calls:  # a sign-in, as to the console
        is_covered = True
    elif principal.session and not principal.external:  # credentials that a user has lent out must not become lasting
        is_covered = False
    is_evading = not calls and "svc:durationseconds" in caller.condition_keys  # a key of IAM never expires
    if is_evading or not (is_covered and caller.identity_policies):
        return caller
    document = _DOCUMENT.replace("${aws:username}", principal.user_name) if principal.external else _DOCUMENT
    own = Attached("the rights of every user", compiled(document, "identity"))
    return replace(caller, identity_policies=(*caller.identity_policies, own))
