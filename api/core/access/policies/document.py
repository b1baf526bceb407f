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

from api.core.access.policies.faults import PolicyFault, PrincipalFault, shown
from api.core.access.policies.json_text import Object, decode, members, read, text_of
from api.core.access.policies.patterns import Context
from api.core.access.policies.principals import EVERYBODY, Names, bound_name, is_reusable
from api.core.access.policies.statements import Kind, Statement, StatementReader
from cluster.errors import Refused
from metaraft.protocol.iam.model import DIALECT

_ELEMENTS = ("Version", "Id", "Statement")
_VERSIONS = ("2012-10-17", "2008-10-17")


class Policy:
    """A compiled policy. It never changes: keep it as long as the document is the same."""

    def __init__(
        self, text: str, statements: tuple[Statement, ...], incarnations: tuple[str, ...] = (), translation: str = ""
    ) -> None:
        self.text = text
        """The document to store: without byte-order mark and surrounding white space."""
        self.translation = translation
        """The same policy without a dialect; empty if it has none."""
        self.statements = statements
        self.incarnations = incarnations
        """What it was bound to by `bind`."""
        self._allowing = _Index(tuple(statement for statement in statements if statement.allows))
        self._denying = _Index(tuple(statement for statement in statements if not statement.allows))

    def allowing(self, action: str) -> tuple[Statement, ...]:
        """Statements that allow an action to somebody, on some resource."""
        return self._allowing[action]

    def allow(self, action: str, arn: str, context: Context) -> Statement | None:
        """The first statement of an identity policy that allows a request."""
        for statement in self._allowing[action]:
            if statement.applies(arn, context):
                return statement
        return None

    def deny(self, action: str, arn: str, context: Context, names: Names | None = None) -> Statement | None:
        """The first statement that denies a request. Policies with principals need the caller's `names`."""
        for statement in self._denying[action]:
            if (names is None or statement.means(names)) and statement.applies(arn, context):
                return statement
        return None

    def keys_about(self, action: str, arn: str, names: Names) -> Iterator[str]:
        """The condition keys of the statements that may apply to a caller's action on a resource."""
        for statement in (*self._allowing[action], *self._denying[action]):
            if statement.keys and statement.means(names) and statement.may_cover(arn):
                yield from statement.keys

    @cached_property
    def condition_keys(self) -> frozenset[str]:
        """Condition keys that it depends on, in lower case: others need not be looked up for a request."""
        return frozenset[str]().union(*(statement.keys for statement in self.statements))

    @cached_property
    def principals(self) -> frozenset[str]:
        """Names of all principals in it but `*`. S3 and IAM refuse a policy if one of them does not exist."""
        return frozenset[str]().union(*(statement.principals for statement in self.statements)) - {EVERYBODY}

    @property
    def reusable_names(self) -> list[str]:
        """The principals that `bind` needs an incarnation for. Stored policies rely on this order."""
        return sorted(filter(is_reusable, self.principals))

    def bind(self, incarnations: tuple[str, ...]) -> "Policy":
        """The policy whose grants, and exceptions from a Deny, hold only for these incarnations of `reusable_names`.
        What restricts a name holds for everybody who has it."""
        bound = {name: bound_name(name, each) for name, each in zip(self.reusable_names, incarnations, strict=True)}
        statements = tuple(
            replace(statement, principals=frozenset(bound.get(name, name) for name in statement.principals))
            if statement.allows != statement.except_principals
            else statement
            for statement in self.statements
        )
        return Policy(self.text, statements, incarnations, self.translation)


class _Index(dict[str, tuple[Statement, ...]]):
    """The statements about each action, found when it is first asked for."""

    def __init__(self, statements: tuple[Statement, ...]) -> None:
        super().__init__()
        self._statements = statements

    def __missing__(self, action: str) -> tuple[Statement, ...]:
        found = self[action] = tuple(statement for statement in self._statements if action in statement.actions)
        return found


def parse(document: bytes | str, kind: Kind, bucket: str = "", *, level: int = 3) -> Policy:
    """Compile a document. `bucket` is the name of the bucket that a bucket policy is for. With `level` 2, only what the
    programs of that feature level can read is accepted.

    Raises Refused: MalformedPolicy, with the statement, the element, its value and what is allowed.
    """
    try:
        text = decode(document if isinstance(document, bytes) else document.encode(errors="replace"))
        policy = members(read(text), "the policy")
        members(policy, "the policy", (*_ELEMENTS, DIALECT) if DIALECT in policy else _ELEMENTS)
        version = policy.get("Version", "2008-10-17")
        if version not in _VERSIONS:
            raise PolicyFault(f"Version: {shown(version)} is neither {' nor '.join(_VERSIONS)}")
        if "Id" in policy:
            if kind == "identity" and level < 3:
                raise PolicyFault("Id: only policies of buckets and roles have it")
            text_of(policy["Id"], "Id")
        given = policy.get("Statement")
        values = [given] if isinstance(given, Object) else given
        if not isinstance(values, list) or not values:
            raise PolicyFault("Statement: a policy has a statement, or a list of at least one")
        reader = StatementReader(kind, bucket, variables=version == "2012-10-17", level=level)
        if DIALECT in policy:
            return _of_minio(text, policy, values, reader)
        statements = tuple(_statement(reader, number, value) for number, value in enumerate(values, 1))
        if kind != "bucket":  # IAM requires it, S3 does not
            _require_unique_sids(statements)
    except PolicyFault as fault:
        detail = {"element": "Principal"} if isinstance(fault, PrincipalFault) else None
        raise Refused("MalformedPolicy", str(fault), detail=detail) from None
    return Policy(text, statements)


def _of_minio(text: str, policy: Object, values: Sequence[object], reader: StatementReader) -> Policy:
    from api.core.access.policies import minio, minio_buckets  # most clusters have no such policy

    if policy[DIALECT] != "MinIO" or reader.kind == "trust":
        raise PolicyFault(f"{DIALECT}: only identity and bucket policies have it, with the value MinIO")
    if reader.kind == "bucket":
        found = [minio_buckets.statement_for_s3(members(one, "the statement"), reader.bucket) for one in values]
        numbered = [*enumerate(found, 1)]
    else:
        numbered = minio.translated(policy)
    statements = tuple(_statement(reader, number, read(json.dumps(one))) for number, one in numbered)
    plain = {"Version": policy.get("Version", _VERSIONS[1]), "Statement": [one for _, one in numbered]}
    return Policy(text, statements, translation=json.dumps(plain, separators=(",", ":")))


def _statement(reader: StatementReader, number: int, value: object) -> Statement:
    try:
        return reader.read(number, value)
    except PolicyFault as fault:
        sid = value.get("Sid") if isinstance(value, Object) else None
        raise type(fault)(f"{place_of(number, sid if isinstance(sid, str) else '')}: {fault}") from None


def place_of(number: int, sid: str) -> str:
    """How a message names a statement."""
    return f"statement {number} ({shown(sid)})" if sid else f"statement {number}"


def _require_unique_sids(statements: tuple[Statement, ...]) -> None:
    seen: dict[str, int] = {}
    for statement in statements:
        first = seen.setdefault(statement.sid, statement.number)
        if statement.sid and first != statement.number:
            raise PolicyFault(f"statement {statement.number}: Sid: statement {first} has {shown(statement.sid)} too")


EVERYTHING = parse('{"Statement": {"Effect": "Allow", "Action": "*", "Resource": "*"}}', "identity")
"""Allows every action: the permissions of root."""
