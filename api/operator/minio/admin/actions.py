"""Maps each admin call to the MinIO action that authorizes it. A MinIO policy that allows the action allows the entire
call."""

import re
from collections.abc import Mapping

from api.core.access.policies.condition_keys import MINIO_ACTION_KEY, MINIO_KMS_NAME_KEY
from api.core.access.principal import ConditionValues

_ACTIONS = {
    "add-canned-policy": "CreatePolicy",
    "remove-canned-policy": "DeletePolicy",
    "info-canned-policy": "GetPolicy",
    "list-canned-policies": "ListUserPolicies",
    "set-user-or-group-policy": "AttachUserOrGroupPolicy",
    r"idp/\w+/policy/(attach|detach)": "AttachUserOrGroupPolicy UpdatePolicyAssociation",
    r"idp/\w+/policy-entities": "ListGroups ListUserPolicies ListUsers",
    "add-user": "CreateUser",
    "remove-user": "DeleteUser",
    "user-info": "GetUser",
    "list-users": "ListUsers",
    "set-user-status": "EnableUser",
    "update-group-members": "AddUserToGroup",
    "group": "GetGroup",
    "groups": "ListGroups",
    "set-group-status": "EnableGroup",
    r"(idp/\w+/)?add-service-account": "CreateServiceAccount",
    "update-service-account": "UpdateServiceAccount",
    "delete-service-account": "RemoveServiceAccount",
    r"(idp/\w+/)?(info|list)-(service-account|access-key).*": "ListServiceAccounts",
    "info": "ServerInfo",
    "storageinfo": "StorageInfo",
    "datausageinfo": "DataUsageInfo",
    "set-bucket-quota": "SetBucketQuota",
    "get-bucket-quota": "GetBucketQuota",
    r"config|\w+-config-kv|idp-config/.*": "ConfigUpdate",
    "service": "ServiceRestart",
    "kms/key/create": "KMSCreateKey",
    "kms/(key/)?status": "KMSKeyStatus",
    "/minio/kms/v1/key/create": "kms:CreateKey",
    "/minio/kms/v1/key/list": "kms:ListKeys",
    "/minio/kms/v1/key/status": "kms:KeyStatus",
    "/minio/kms/v1/status": "kms:Status",
}
"""The MinIO actions for each call, keyed by a regex for the end of the call's path.

If a call has several actions, any one of them can allow or deny it.
"""


def call_condition_keys(name: str, query: Mapping[str, list[str]]) -> ConditionValues:
    """Return the condition keys that identify which MinIO admin call a request is."""
    names = next((actions for pattern, actions in _ACTIONS.items() if re.fullmatch(pattern, name)), "")
    key = {MINIO_KMS_NAME_KEY: query["key-id"][0]} if "key-id" in query else {}
    return {MINIO_ACTION_KEY: tuple(one if ":" in one else f"admin:{one}" for one in names.split()), **key}
