"""Policy documents: `parse` reads, checks and compiles one.

Source: IAM User Guide, 'Grammar of the IAM JSON policy language'. There are three kinds:

* `identity`: of users, groups, roles, access keys and sessions, and permissions boundaries. Without `Principal`.
* `bucket`: each statement has a `Principal`, and resources of this bucket alone.
* `trust`: of a role. Each statement has a `Principal`, and no `Resource`.

Documents of version 2008-10-17, which is the default, have no variables. The element `Dialect` marks a policy that was
written for MinIO (`api.core.access.policies.minio`).
"""

import json
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import cached_property

from api.core.access.policies.faults import PolicyFault, PrincipalFault, format_json_value
from api.core.access.policies.json_text import (
    JsonObject,
    decode_policy_text,
    parse_policy_json,
    require_object,
    require_string,
)
from api.core.access.policies.patterns import Context
from api.core.access.policies.principals import (
    ANY_NAME,
    EVERYBODY,
    PrincipalNames,
    arn_with_unique_id,
    is_reusable_principal_name,
)
from api.core.access.policies.statements import Kind, Statement, StatementReader
from cluster.errors import Refused
from metaraft.protocol.iam.model import DIALECT
lazy from api.core.access.policies import minio, minio_buckets

_ELEMENTS = ("Version", "Id", "Statement")
_VERSIONS = ("2012-10-17", "2008-10-17")


class Policy:
    """A compiled policy. It is immutable, so it can be cached as long as the document is the same."""

    def __init__(
        self, text: str, statements: tuple[Statement, ...], incarnations: tuple[str, ...] = (), translation: str = ""
    ) -> None:
        self.text = text
        """The document to store, without a byte-order mark and surrounding white space."""
        self.translation = translation
        """The translation of a MinIO policy into a plain IAM document, or an empty string for any other policy."""
        self.statements = statements
        self.incarnations = incarnations
        """The ids of the specific users and roles that `bind` has bound the policy's principals to."""
        self._allowing = _StatementsByAction(tuple(statement for statement in statements if statement.allows))
        self._denying = _StatementsByAction(tuple(statement for statement in statements if not statement.allows))

    def statements_allowing(self, action: str) -> tuple[Statement, ...]:
        """Return the statements that allow an action, regardless of their principals and resources."""
        return self._allowing[action]

    def find_allow_statement(self, action: str, arn: str, context: Context) -> Statement | None:
        """Return the first statement of an identity policy that allows a request, or None."""
        for statement in self._allowing[action]:
            if statement.applies(arn, context):
                return statement
        return None

    def find_deny_statement(
        self, action: str, arn: str, context: Context, names: PrincipalNames | None = None
    ) -> Statement | None:
        """Return the first statement that denies a request, or None. For a policy with principals, pass the caller's
        `names`."""
        for statement in self._denying[action]:
            if (names is None or statement.covers_principal(names)) and statement.applies(arn, context):
                return statement
        return None

    def relevant_condition_keys(self, action: str, arn: str, names: PrincipalNames) -> Iterator[str]:
        """Yield the condition keys of the statements that may apply to a caller's action on a resource."""
        for statement in (*self._allowing[action], *self._denying[action]):
            if statement.keys and statement.covers_principal(names) and statement.may_match_resource(arn):
                yield from statement.keys

    @cached_property
    def condition_keys(self) -> frozenset[str]:
        """The condition keys that the policy depends on, in lower case. Other keys need not be looked up for a
        request."""
        return frozenset[str]().union(*(statement.keys for statement in self.statements))

    @cached_property
    def principals(self) -> frozenset[str]:
        """The names of all principals in the policy except `*`. S3 and IAM refuse a policy if one of them does not
        exist."""
        return frozenset[str]().union(*(statement.principals for statement in self.statements)) - {EVERYBODY}

    @property
    def user_and_role_names(self) -> list[str]:
        """The sorted names of the users and roles in the policy, for each of which `bind` needs a unique id. A stored
        policy keeps those ids in this order, so the order must not change."""
        return sorted(filter(is_reusable_principal_name, self.principals))

    def bind(self, incarnations: tuple[str, ...]) -> Policy:
        """Return the policy bound to specific users and roles, given one unique id for each of the
        `user_and_role_names`.

        An Allow, or an exception from a Deny, then does not apply to a later user or role with the same name. A Deny
        still applies to everybody who has the name, and also to the user under another name.
        """
        ids = dict(zip(self.user_and_role_names, incarnations, strict=True))

        def bind_names(statement: Statement) -> frozenset[str]:
            names = statement.principals
            if statement.allows != statement.except_principals:
                return frozenset(arn_with_unique_id(name, ids[name]) if name in ids else name for name in names)
            users = (name for name in names & ids.keys() if name.split(":", 5)[5].startswith("user/"))
            return names | {arn_with_unique_id(ANY_NAME, ids[name]) for name in users}

        statements = tuple(replace(statement, principals=bind_names(statement)) for statement in self.statements)
        return Policy(self.text, statements, incarnations, self.translation)


class _StatementsByAction(dict[str, tuple[Statement, ...]]):
    """Maps each action to the statements that cover it. An entry is computed on first use."""

    def __init__(self, statements: tuple[Statement, ...]) -> None:
        super().__init__()
        self._statements = statements

    def __missing__(self, action: str) -> tuple[Statement, ...]:
        found = self[action] = tuple(statement for statement in self._statements if action in statement.actions)
        return found


def parse(document: bytes | str, kind: Kind, bucket: str = "") -> Policy:
    """Validate and compile a policy document. For a bucket policy, `bucket` is the name of its bucket.

    Raises Refused (MalformedPolicy) with a message that gives the statement, the element, its value and what is
    allowed.
    """
    try:
        text = decode_policy_text(document if isinstance(document, bytes) else document.encode(errors="replace"))
        policy = require_object(parse_policy_json(text), "the policy")
        require_object(policy, "the policy", (*_ELEMENTS, DIALECT) if DIALECT in policy else _ELEMENTS)
        version = policy.get("Version", "2008-10-17")
        if version not in _VERSIONS:
            raise PolicyFault(f"Version: {format_json_value(version)} is neither {' nor '.join(_VERSIONS)}")
        if "Id" in policy:
            require_string(policy["Id"], "Id")
        given = policy.get("Statement")
        values = [given] if isinstance(given, JsonObject) else given
        if not isinstance(values, list) or not values:
            raise PolicyFault("Statement: a policy needs one statement, or a list of at least one statement")
        reader = StatementReader(kind, bucket, variables=version == "2012-10-17")
        if DIALECT in policy:
            return _compile_minio_policy(text, policy, values, reader)
        statements = tuple(_compile_statement(reader, number, value) for number, value in enumerate(values, 1))
        if kind != "bucket":  # IAM requires unique Sids, but S3 does not
            _require_unique_sids(statements)
    except PolicyFault as fault:
        detail = {"element": "Principal"} if isinstance(fault, PrincipalFault) else None
        raise Refused("MalformedPolicy", str(fault), detail=detail) from None
    return Policy(text, statements)


def _compile_minio_policy(text: str, policy: JsonObject, values: Sequence[object], reader: StatementReader) -> Policy:
    if policy[DIALECT] != "MinIO" or reader.kind == "trust":
        raise PolicyFault(
            f"{DIALECT}: this element is only allowed in identity and bucket policies, and its value must be MinIO"
        )
    if reader.kind == "bucket":
        found = [
            minio_buckets.adapt_minio_statement_to_s3(require_object(one, "the statement"), reader.bucket)
            for one in values
        ]
        numbered = [*enumerate(found, 1)]
    else:
        numbered = minio.translate_to_iam(policy)
    statements = tuple(
        _compile_statement(reader, number, parse_policy_json(json.dumps(one))) for number, one in numbered
    )
    plain = {"Version": policy.get("Version", _VERSIONS[1]), "Statement": [one for _, one in numbered]}
    return Policy(text, statements, translation=json.dumps(plain, separators=(",", ":")))


def _compile_statement(reader: StatementReader, number: int, value: object) -> Statement:
    try:
        return reader.read(number, value)
    except PolicyFault as fault:
        sid = value.get("Sid") if isinstance(value, JsonObject) else None
        raise type(fault)(f"{statement_label(number, sid if isinstance(sid, str) else '')}: {fault}") from None


def statement_label(number: int, sid: str) -> str:
    """Return the label that identifies a statement in a message: its number, and its Sid if it has one."""
    return f"statement {number} ({format_json_value(sid)})" if sid else f"statement {number}"


def _require_unique_sids(statements: tuple[Statement, ...]) -> None:
    seen: dict[str, int] = {}
    for statement in statements:
        first = seen.setdefault(statement.sid, statement.number)
        if statement.sid and first != statement.number:
            raise PolicyFault(
                f"statement {statement.number}: Sid: statement {first} has {format_json_value(statement.sid)} too; "
                "each Sid must be unique"
            )


ALLOW_ALL_POLICY = parse('{"Statement": {"Effect": "Allow", "Action": "*", "Resource": "*"}}', "identity")
"""A policy that allows every action, which represents the permissions of an account's root."""
