"""Names, paths and ARNs of entities such as users and managed policies (IAM User Guide, 'IAM identifiers')."""

import re
import secrets

from api.core.access.identities import user_arn
from api.core.access.principal import account_id
from cluster.errors import Refused
from metaraft.protocol.iam.model import (
    AWS_ACCOUNT,
    NAME_CHARACTERS_MAX,
    PATH_CHARACTERS_MAX,
    Entity,
    EntityKind,
    Group,
    InstanceProfile,
    ManagedPolicy,
    Role,
    User,
)

_NAME = re.compile(r"[A-Za-z0-9_+=,.@-]+")
_PATH = re.compile(r"/|/[!-~]+/")
_ARN = re.compile(r"arn:aws:iam::(aws|[0-9]{12}):(policy|role)(/(?:[!-~]*/)?)([A-Za-z0-9_+=,.@-]+)")
_PREFIXES = {"user": "AIDA", "group": "AGPA", "role": "AROA", "policy": "ANPA", "profile": "AIPA"}
_ID_ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"


def api_name_of_kind(kind: EntityKind) -> str:
    """Return an entity kind as it is spelled in the names of IAM actions and parameters, such as `InstanceProfile`."""
    return "InstanceProfile" if kind == "profile" else kind.capitalize()


def check_entity_name(field: str, name: str, kind: EntityKind) -> str:
    """Check that a name is valid in IAM, and return it. Raises Refused (ValidationError) otherwise."""
    most = NAME_CHARACTERS_MAX[kind]
    if len(name) > most or not _NAME.fullmatch(name):
        raise validation_error(
            f"{field} {name[:140]!r} is not valid: it must consist of 1 to {most} letters, digits and any of _+=,.@-"
        )
    return name


def check_entity_path(path: str) -> str:
    """Check that a path is valid in IAM, and return it. Raises Refused (ValidationError) otherwise."""
    if len(path) > PATH_CHARACTERS_MAX or not _PATH.fullmatch(path):
        raise validation_error(
            f"Path {path[:140]!r} is not valid: it must be / or /NAME/, with at most {PATH_CHARACTERS_MAX} characters"
        )
    return path


def validation_error(message: str) -> Refused:
    """Return the error for a parameter with an invalid value."""
    return Refused("ValidationError", message)


def new_entity_id(kind: EntityKind) -> str:
    """Return a random unique id whose prefix shows the kind of entity, such as `AIDA` for a user."""
    return _PREFIXES[kind] + "".join(secrets.choice(_ID_ALPHABET) for _ in range(17))


def build_arn(kind: EntityKind, account: str, path: str, name: str) -> str:
    """Return the ARN of an entity. `account` is the canonical id of its account."""
    number = AWS_ACCOUNT if account == AWS_ACCOUNT else account_id(account)
    resource = "instance-profile" if kind == "profile" else kind
    return f"arn:aws:iam::{number}:{resource}{path}{name}"


def entity_arn(entity: User | Group | Role | ManagedPolicy | InstanceProfile) -> str:
    """Return the ARN of an entity."""
    match entity:
        case User():
            return user_arn(entity)
        case Group():
            return build_arn("group", entity.account, entity.path, entity.name)
        case Role():
            return build_arn("role", entity.account, entity.path, entity.name)
        case ManagedPolicy():
            return build_arn("policy", entity.account, entity.path, entity.name)
        case InstanceProfile():
            return build_arn("profile", entity.account, entity.path, entity.name)


def parse_policy_arn(text: str, account: str) -> Entity:
    """Return the managed policy that an ARN refers to. The path in the ARN is ignored.

    Raises Refused: ValidationError if the text is not a policy ARN, and NoSuchEntity if the policy is neither built in
    nor in `account`.
    """
    found = _ARN.fullmatch(text)
    if found is None or found[2] != "policy":
        raise validation_error(f"{text[:200]!r} is not the ARN of a policy")
    if found[1] == AWS_ACCOUNT:
        return Entity("policy", AWS_ACCOUNT, found[4])
    if found[1] != account_id(account):
        raise Refused("NoSuchEntity", f"Policy {text[:200]} does not exist or is not attachable.")
    return Entity("policy", account, found[4])


def parse_role_arn(text: str) -> tuple[str, str]:
    """Return the account number and the role name in a role ARN. Raises Refused (ValidationError) for any other
    text."""
    found = _ARN.fullmatch(text)
    if found is None or found[2] != "role" or found[1] == AWS_ACCOUNT:
        raise validation_error(f"{text[:200]!r} is not the ARN of a role")
    return found[1], found[4]
