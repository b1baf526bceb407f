"""The permissions that every user has on their own access keys if `s3.like_minio` is set. Does no I/O.

These permissions count as an additional identity policy. So a Deny, a permissions boundary and the policy of an access
key still limit them.
"""

import json
from dataclasses import replace

from api.core.access.identities import compile_stored_policy
from api.core.access.policies.condition_keys import MINIO_ACTION_KEY
from api.core.access.policies.decision import AttachedPolicy, Caller
from api.core.access.principal import ConditionValues, Principal

OWN_USER_ARNS = ("arn:aws:iam::*:user/${aws:username}", "arn:aws:iam::*:user/*/${aws:username}")

_ACTIONS = ("iam:*AccessKey*", "iam:GetUser", "iam:ListAttachedUserPolicies", "iam:ListGroupsForUser")
_DOCUMENT = json.dumps(
    {"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": _ACTIONS, "Resource": OWN_USER_ARNS}}
)

_ACTIONS_OF_EVERY_KEY = {"admin:CreateServiceAccount", "admin:ListServiceAccounts", "admin:RemoveServiceAccount"}
_ACTIONS_OF_MAIN_KEY = _ACTIONS_OF_EVERY_KEY | {"admin:CreateUser", "admin:GetUser"}
"""The MinIO admin actions allowed for a user's main key, whose access key id is the user's name.

Unlike other keys, the main key may change its own secret. It also has these permissions in IAM and in the console.
"""


def add_own_key_permissions(principal: Principal, facts: ConditionValues) -> Caller:
    """Return the caller with an additional policy for managing their own access keys, if that policy covers the
    request.

    As in MinIO, a user without any policy does not get these permissions.
    """
    caller, calls = principal.caller, {*facts.get(MINIO_ACTION_KEY, ())}
    is_main_key = principal.access_key == caller.facts.get("aws:username")
    is_covered = calls <= _ACTIONS_OF_MAIN_KEY if is_main_key else calls & _ACTIONS_OF_EVERY_KEY
    # An LDAP or OpenID Connect user who has signed in, for example to the console, may manage their own keys.
    if principal.external and principal.session and not calls:
        is_covered = True
    elif principal.session and not principal.external:  # temporary credentials must not create permanent keys
        is_covered = False
    # An access key created through IAM would evade the limit that the caller's policy sets on key lifetimes
    # (`svc:durationseconds`).
    is_evading = not calls and "svc:durationseconds" in caller.condition_keys
    if is_evading or not (is_covered and caller.identity_policies):
        return caller
    document = _DOCUMENT.replace("${aws:username}", principal.user_name) if principal.external else _DOCUMENT
    own = AttachedPolicy("the default permissions of every user", compile_stored_policy(document, "identity"))
    return replace(caller, identity_policies=(*caller.identity_policies, own))
