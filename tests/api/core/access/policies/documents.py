"""Policy documents for tests."""

import json

from api.core.access.policies.document import Policy, parse

VERSION = "2012-10-17"


def policy(*statements: dict, kind: str = "identity", bucket: str = "photos", version: str = VERSION) -> Policy:
    """A policy of these statements, whose effect is Allow, and resource and principal are all, if they do not say."""
    defaults: dict = {"Effect": "Allow"}
    if kind != "identity":
        defaults["Principal"] = "*"
    if kind != "trust":
        defaults["Resource"] = "*"
    complete = []
    for statement in statements:
        negated = {name.removeprefix("Not") for name in statement}
        complete.append({name: value for name, value in defaults.items() if name not in negated} | statement)
    return parse(json.dumps({"Version": version, "Statement": complete}), kind, bucket)


def conditional(operator: str, key: str, *values: object) -> Policy:
    """A policy that allows everything if a condition holds."""
    return policy({"Action": "*", "Condition": {operator: {key: list(values)}}})
