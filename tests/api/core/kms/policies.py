"""Permissions and policy statements for the users of named keys."""

OF_ROOT = {"buckets": ["default"], "rights": ["read", "write"]}


def statement(effect: str, action: str, key: str = "pay", **conditions: dict) -> dict:
    found = {"Effect": effect, "Action": action, "Resource": f"arn:aws:kms:*:*:key/{key}"}
    return found | ({"Condition": conditions} if conditions else {})
