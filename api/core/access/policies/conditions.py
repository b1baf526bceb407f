"""The `Condition` element: operators on condition keys.

A request meets the element if it meets each operator for each key. The table shows the rules for one operator and one
key. An operator is negated if its name contains `Not`.

| | key has values | key is missing |
|---|---|---|
| operator | a value of the policy matches | false |
| negated operator | no value of the policy matches | true |
| ForAllValues:operator | it holds for each value of the request | true |
| ForAnyValue:operator | it holds for a value of the request | false |
| operator with IfExists | as without | true |
| Null | `false` matches | `true` matches |

A set without values counts as missing; for ForAllValues, ForAnyValue and Null, so does empty text. Several values of a
request without ForAllValues or ForAnyValue match if one of them does. A value that the operator cannot read, such as
text for a number, matches nothing.
Sources: IAM User Guide, 'Condition operators', 'Conditions with multiple context keys or values' and 'Set operators
for multivalued context keys'.
"""

import base64
import binascii
import ipaddress
import re
from collections.abc import Callable
from datetime import UTC, datetime
from decimal import Decimal
from functools import lru_cache
from operator import eq, ge, gt, le, lt
from typing import Any, NamedTuple
lazy from difflib import get_close_matches

from api.core.access.policies.faults import PolicyFault, format_json_value
from api.core.access.policies.patterns import (
    ArnPatterns,
    Context,
    PatternSet,
    Token,
    Variable,
    split_arn,
    tokenize_pattern,
)

_OPERATOR = re.compile(r"(?:(ForAllValues|ForAnyValue):)?([A-Za-z]+?)(IfExists)?")

type ValueTest = Callable[[str, Context], bool]
"""A function that returns whether a request's value matches one of the policy's values."""

type CompileValues = Callable[[list[str], bool], tuple[ValueTest, frozenset[Variable]]]
"""A function that compiles a condition's values. It receives the values and whether the policy supports variables, and
returns a test and the variables that the values use."""


class Condition:
    """One compiled condition: an operator applied to one condition key."""

    __slots__ = (
        "_if_missing",
        "_negated",
        "_plain",
        "_test",
        "key",
        "operator",
        "qualifier",
        "values",
        "variables",
        "written_key",
    )

    def __init__(self, operator: str, key: str, values: list[str], *, variables: bool) -> None:
        """Compile a condition. Raises PolicyFault if the operator, the key or a value is invalid."""
        match = _OPERATOR.fullmatch(operator)
        qualifier, name, if_exists = match.groups("") if match else ("", "", "")
        if name not in _OPERATORS or (name == "Null" != operator):
            near = get_close_matches(operator, _OPERATORS, 1)
            hint = f"; did you mean {near[0]}?" if near else ""
            raise PolicyFault(f"{format_json_value(operator)} is not a condition operator{hint}")
        if ":" not in key:
            raise PolicyFault(f"{operator}: {format_json_value(key)} is not a condition key; write SERVICE:NAME")
        compile_values, self._negated = _OPERATORS[name]
        try:
            self._test, self.variables = compile_values(values, variables)
        except PolicyFault as fault:
            raise PolicyFault(f"{operator}: {key}: {fault}") from None
        self.operator, self.key, self.values, self.qualifier = name, key.lower(), tuple(values), qualifier
        self.written_key = key
        self._plain = not qualifier and name != "Null"
        self._if_missing = bool(if_exists) or (self._negated if not qualifier else qualifier == "ForAllValues")

    @property
    def requires_listed_value(self) -> bool:
        """Whether the condition only holds for requests that have the key with one of the listed values."""
        return not self._negated and not self._if_missing and self.operator != "Null"

    @property
    def negated(self) -> bool:
        return self._negated

    def holds(self, context: Context) -> bool:
        """Return whether a request with these condition key values meets the condition."""
        value = context.get(self.key)
        if self._plain and isinstance(value, str):
            return self._test(value, context) is not self._negated
        if self.operator == "Null":
            return self._test("false" if value else "true", context)
        if not value:
            return self._if_missing
        if not self.qualifier:
            return any(self._test(each, context) for each in value) is not self._negated
        each_holds = (
            self._test(each, context) is not self._negated for each in ((value,) if isinstance(value, str) else value)
        )
        return all(each_holds) if self.qualifier == "ForAllValues" else any(each_holds)


# ---- tests of single values


def _string_operator_compiler(*, wildcards: bool = False, any_case: bool = False) -> CompileValues:
    def compile_values(values: list[str], variables: bool) -> tuple[ValueTest, frozenset[Variable]]:
        parsed = [tokenize_pattern(value, wildcards=wildcards, variables=variables) for value in values]
        if not any_case:
            patterns = PatternSet(parsed)
            return patterns.matches, patterns.variables
        folded = PatternSet(tuple(map(_lowercase_token, value)) for value in parsed)

        def matches(text: str, context: Context) -> bool:
            if folded.variables:
                context = {key: value.lower() for key, value in context.items() if isinstance(value, str)}
            return folded.matches(text.lower(), context)

        return matches, folded.variables

    return compile_values


def _lowercase_token(token: Token) -> Token:
    match token:
        case str():
            return token.lower()
        case Variable(key, str() as default):
            return Variable(key, default.lower())
        case _:
            return token


def _compile_arn_values(values: list[str], variables: bool) -> tuple[ValueTest, frozenset[Variable]]:
    patterns = ArnPatterns(
        [[tokenize_pattern(part, variables=variables) for part in split_arn(value)] for value in values]
    )
    return patterns.matches, patterns.variables


def _typed_operator_compiler[T](read: Callable[[str], T], what: str, compare: Callable[[T, T], bool]) -> CompileValues:
    """Return the compiler for an operator that parses both sides before comparing them. `read` parses a value, or
    raises ValueError."""
    read = lru_cache(maxsize=1024)(read)  # all statements of a policy parse the same request values

    def compile_values(values: list[str], variables: bool) -> tuple[ValueTest, frozenset[Variable]]:
        del variables  # variables are only allowed in string and ARN operators
        wanted = []
        for value in values:
            try:
                wanted.append(read(value))
            except ValueError:
                raise PolicyFault(f"{format_json_value(value)} is not {what}") from None

        def matches(text: str, context: Context) -> bool:
            del context
            try:
                found = read(text)
            except ValueError:
                return False
            for value in wanted:  # noqa: SIM110 - any() with a generator takes twice the time
                if compare(found, value):
                    return True
            return False

        return matches, frozenset()

    return compile_values


def _parse_number(text: str) -> Decimal:
    if not re.fullmatch(r"[+-]?[0-9]{1,40}(\.[0-9]{1,40})?", text):
        raise ValueError
    return Decimal(text)


def _parse_date(text: str) -> float:
    """Parse a date in a W3C format or in epoch seconds, and return Unix seconds. Four digits are a year, and a time
    without an offset is UTC."""
    if re.fullmatch(r"[0-9]{5,20}(\.[0-9]{1,9})?", text):
        return float(text)
    if re.fullmatch(r"[0-9]{4}(-[0-9]{2})?", text):
        text = f"{text}-01-01"[:10]
    elif not re.fullmatch(r"[0-9]{4}-[0-9]{2}-[0-9]{2}(T[0-9:.]+(Z|[+-][0-9:]+)?)?", text):
        raise ValueError
    moment = datetime.fromisoformat(text)
    return (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()


def _parse_boolean(text: str) -> bool:
    if text.lower() not in ("true", "false"):
        raise ValueError
    return text.lower() == "true"


class _Network(NamedTuple):
    """An IP network: all addresses that equal `address` in the bits of `mask`."""

    version: int
    address: int
    mask: int


def _parse_network(text: str) -> _Network:
    if not re.fullmatch(r"[0-9a-fA-F:.]+(/[0-9]{1,3})?", text):
        raise ValueError  # rejects a netmask or an IPv6 zone, which `ipaddress` would accept
    network = ipaddress.ip_network(text, strict=False)
    mapped = network.network_address.ipv4_mapped if isinstance(network, ipaddress.IPv6Network) else None
    if mapped is not None and network.prefixlen >= 96:
        network = ipaddress.ip_network(f"{mapped}/{network.prefixlen - 96}")
    return _Network(network.version, int(network.network_address), int(network.netmask))


def _is_in_network(found: _Network, wanted: _Network) -> bool:
    return found.version == wanted.version and found.address & wanted.mask == wanted.address


def _compile_binary_values(values: list[str], variables: bool) -> tuple[ValueTest, frozenset[Variable]]:
    del variables
    wanted = set()
    for value in values:
        try:
            wanted.add(base64.b64decode(value, validate=True))
        except binascii.Error, ValueError:
            raise PolicyFault(f"{format_json_value(value)} is not in base64") from None
    return (lambda text, _: text.encode() in wanted), frozenset()


def _comparison_operators(
    prefix: str, read: Callable[[str], Decimal] | Callable[[str], float], what: str
) -> dict[str, tuple[CompileValues, bool]]:
    """Return the six comparison operators for numbers or dates, keyed by operator name."""
    compare: dict[str, Callable[[Any, Any], bool]] = {
        "Equals": eq,
        "LessThan": lt,
        "LessThanEquals": le,
        "GreaterThan": gt,
        "GreaterThanEquals": ge,
    }
    found = {
        prefix + name: (_typed_operator_compiler(read, what, function), False) for name, function in compare.items()
    }
    return found | {f"{prefix}NotEquals": (_typed_operator_compiler(read, what, eq), True)}


_ADDRESS = _typed_operator_compiler(_parse_network, "an IP address or a range such as 203.0.113.0/24", _is_in_network)
_BOOLEAN = _typed_operator_compiler(_parse_boolean, "true or false", eq)

_OPERATORS: dict[str, tuple[CompileValues, bool]] = {
    "StringEquals": (_string_operator_compiler(), False),
    "StringNotEquals": (_string_operator_compiler(), True),
    "StringEqualsIgnoreCase": (_string_operator_compiler(any_case=True), False),
    "StringNotEqualsIgnoreCase": (_string_operator_compiler(any_case=True), True),
    "StringLike": (_string_operator_compiler(wildcards=True), False),
    "StringNotLike": (_string_operator_compiler(wildcards=True), True),
    **_comparison_operators("Numeric", _parse_number, "a number"),
    **_comparison_operators(
        "Date", _parse_date, "a date such as 2030-01-31T12:00:00Z, or a number of seconds since 1970"
    ),
    "Bool": (_BOOLEAN, False),
    "BinaryEquals": (_compile_binary_values, False),
    "IpAddress": (_ADDRESS, False),
    "NotIpAddress": (_ADDRESS, True),
    "ArnEquals": (_compile_arn_values, False),
    "ArnLike": (_compile_arn_values, False),
    "ArnNotEquals": (_compile_arn_values, True),
    "ArnNotLike": (_compile_arn_values, True),
    "Null": (_BOOLEAN, False),
}
"""Maps each operator's name to the function that compiles its values, and to whether the operator is negated."""
