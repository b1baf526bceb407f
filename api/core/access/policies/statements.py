"""Reads, validates and compiles the statements of a policy.

S3 refuses a bucket policy with an unknown action or condition key, or with an action that applies to none of its
resources. IAM stores such policies, and the unknown parts match nothing; `lint` finds these parts, and
refuses them in a new Deny.
"""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Literal

from api.core.access.policies.actions import (
    ACTIONS,
    CLUSTER_ACTIONS,
    OTHER_SERVICES,
    PAST_ACTIONS,
    READ_SNAPSHOTS,
    cluster_actions_in_patterns,
    expand_action_pattern,
    expand_action_pattern_strictly,
)
from api.core.access.policies.condition_keys import is_known_condition_key, spelling_hint
from api.core.access.policies.conditions import Condition
from api.core.access.policies.faults import PolicyFault, PrincipalFault, format_json_value
from api.core.access.policies.json_text import JsonObject, require_object, require_string, require_strings
from api.core.access.policies.patterns import (
    ArnPatterns,
    Context,
    PatternSet,
    Token,
    Variable,
    split_arn,
    tokenize_pattern,
)
from api.core.access.policies.principals import PrincipalNames, parse_principal

type Kind = Literal["identity", "bucket", "trust"]

ELEMENTS = (
    "Sid",
    "Effect",
    "Principal",
    "NotPrincipal",
    "Action",
    "NotAction",
    "Resource",
    "NotResource",
    "Condition",
)

_SOURCE_IP = "aws:sourceip"


@dataclass(frozen=True, slots=True, eq=False)
class Statement:
    """One compiled statement of a policy."""

    number: int
    """The statement's position in the document, starting at 1."""
    sid: str
    allows: bool
    actions: frozenset[str] = field(repr=False)
    principals: frozenset[str]
    """The canonical names of the statement's principals (see the module `principals`). Empty in an identity policy."""
    except_principals: bool
    """Whether the statement has `NotPrincipal` instead of `Principal`."""
    resources: PatternSet
    arns: ArnPatterns | None
    """The statement's resource patterns that have wildcards before the last component of the ARN."""
    except_resources: bool
    conditions: tuple[Condition, ...]
    needed: frozenset[str]
    """The condition keys that an Allow statement uses as policy variables in its negated elements, such as
    `NotResource`.

    The statement does not apply to a request that lacks one of these keys. Otherwise the negated element would exclude
    nothing, and the statement would allow that request more than any other.
    """
    keys: frozenset[str]
    """The condition keys that the statement depends on."""
    written_actions: tuple[str, ...]
    """The strings of `Action` or `NotAction`, as written in the document."""
    except_actions: bool
    written_resources: tuple[str, ...]
    """The strings of `Resource` or `NotResource`, as written in the document."""

    def covers_principal(self, names: PrincipalNames) -> bool:
        """Return whether the statement's principals include the caller with these names."""
        if self.except_principals:
            return not names.is_exempted_by_not_principal(self.principals, allows=self.allows)
        return not self.principals.isdisjoint(names.all_names)

    def may_match_resource(self, arn: str) -> bool:
        """Return whether the statement's resources could match this ARN for some request."""
        if self.resources.variables or self.arns is not None:
            return True
        return self.resources.matches(arn, {}) is not self.except_resources

    def applies(self, arn: str, context: Context) -> bool:
        """Return whether the statement's resources and conditions match a request. `document.Policy` has already
        matched the action."""
        matched = self.resources.matches(arn, context) or (self.arns is not None and self.arns.matches(arn, context))
        if matched is self.except_resources:
            return False
        if self.conditions and not self.conditions_hold(context):
            return False
        return not self.needed or all(isinstance(context.get(key), str) for key in self.needed)

    def conditions_hold(self, context: Context) -> bool:
        """Return whether all conditions of the statement hold.

        If the client may have any of several addresses, an Allow must hold for every address, and a Deny for at least
        one.
        """
        if _SOURCE_IP in self.keys and isinstance(addresses := context.get(_SOURCE_IP), tuple) and addresses:
            return (all if self.allows else any)(
                self.conditions_hold({**context, _SOURCE_IP: one}) for one in addresses
            )
        for condition in self.conditions:  # noqa: SIM110 - all() with a generator takes twice the time
            if not condition.holds(context):
                return False
        return True


@dataclass(frozen=True, slots=True)
class StatementReader:
    """Compiles the statements of one policy. All methods raise PolicyFault for an invalid element."""

    kind: Kind
    bucket: str
    """For a bucket policy, the name of its bucket."""
    variables: bool
    """Whether the policy's language version supports variables."""

    @property
    def strict(self) -> bool:
        """Whether parts of a statement that can have no effect are refused."""
        return self.kind == "bucket"

    def read(self, number: int, value: object) -> Statement:
        """Compile a statement."""
        given = require_object(value, "the statement", ELEMENTS)
        sid = require_string(given["Sid"], "Sid") if "Sid" in given else ""
        if self.kind != "bucket" and sid and not (sid.isascii() and sid.isalnum()):
            raise PolicyFault(f"Sid: {format_json_value(sid)} may only contain the characters A-Z, a-z and 0-9")
        effect = given.get("Effect")
        if effect not in ("Allow", "Deny"):
            raise PolicyFault(
                f"Effect: {format_json_value(effect)} is neither Allow nor Deny" if effect else "Effect is missing"
            )
        allows = effect == "Allow"
        try:
            principals, except_principals = self._read_principals(given)
        except PolicyFault as fault:
            raise PrincipalFault(str(fault)) from None
        names, except_actions = _read_negatable_element(given, "Action")
        if except_actions and self.kind == "trust":
            raise PolicyFault("NotAction: this element is not allowed in a trust policy; list the actions in Action")
        resources, except_resources = self._read_resources(given)
        actions = [self._read_action(name) for name in names]
        if self.strict and not except_actions and not except_resources:
            check_actions_fit_resources(names, resources, each=self.kind == "bucket")
        matched = frozenset[str]().union(*actions)
        matched = frozenset(ACTIONS) - matched if except_actions else matched
        if allows:
            matched -= CLUSTER_ACTIONS if except_actions else CLUSTER_ACTIONS - cluster_actions_in_patterns(names)
            matched -= PAST_ACTIONS if except_actions else self._withheld_snapshot_actions(names)
        # READ_SNAPSHOTS is not added to a Deny of `s3:*`, because a snapshot read also needs an S3 action, which that
        # Deny already covers.
        elif not except_actions and "s3:*" in map(str.lower, names):
            matched |= PAST_ACTIONS - {READ_SNAPSHOTS}
        plain, arns = self._compile_resources(resources)
        conditions = self._read_conditions(given.get("Condition", JsonObject()))
        variables = plain.variables | (arns.variables if arns else frozenset())
        negated = [variables] if except_resources else []
        negated += [condition.variables for condition in conditions if condition.negated]
        variables = variables.union(*(condition.variables for condition in conditions))
        if self.strict:
            self._check_condition_keys_known(conditions, variables)
        return Statement(
            number,
            sid,
            allows,
            matched,
            principals,
            except_principals,
            plain,
            arns,
            except_resources,
            conditions,
            frozenset(each.key for part in negated for each in part if allows and each.default is None),
            frozenset([each.key for each in variables] + [condition.key for condition in conditions]),
            tuple(names),
            except_actions,
            tuple(resources),
        )

    def _withheld_snapshot_actions(self, names: list[str]) -> frozenset[str]:
        """Return the `PAST_ACTIONS` (the actions on a bucket's snapshots and history) that an Allow with these `Action`
        patterns does not grant, even if a pattern matches them."""
        if self.kind == "identity":
            return frozenset()
        is_named = any(expand_action_pattern(name) == {READ_SNAPSHOTS} for name in names)
        return PAST_ACTIONS - {READ_SNAPSHOTS} if is_named else PAST_ACTIONS

    def _read_principals(self, given: JsonObject) -> tuple[frozenset[str], bool]:
        if self.kind == "identity":
            if found := {"Principal", "NotPrincipal"} & given.keys():
                raise PolicyFault(f"{found.pop()}: this element is only allowed in bucket policies and trust policies")
            return frozenset(), False
        element, excepted = _element_or_negation(given, "Principal")
        if given[element] == "*":
            return frozenset({"*"}), excepted
        listed = require_object(given[element], element)
        if not listed:
            raise PolicyFault(
                f"{element}: the element names nobody; write *, or an object such as {{'AWS': '123456789012'}}"
            )
        names = {
            _call_with_element_in_errors(element, parse_principal, kind, each)
            for kind in listed
            for each in require_strings(listed[kind], kind)
        }
        return frozenset(names), excepted

    def _read_action(self, name: str) -> frozenset[str]:
        found = _call_with_element_in_errors(
            "Action", expand_action_pattern_strictly if self.strict else expand_action_pattern, name
        )
        if self.kind == "bucket" and name != "*" and not name.lower().startswith("s3:") and found != {READ_SNAPSHOTS}:
            raise PolicyFault(
                f"Action: {format_json_value(name)} is not an action of s3; a bucket policy controls only s3 actions"
            )
        if self.kind == "trust" and not all(each.startswith("sts:") and ACTIONS[each] == "role" for each in found):
            raise PolicyFault(f"Action: {format_json_value(name)} is not an action that a role's trust policy controls")
        return found

    def _read_resources(self, given: JsonObject) -> tuple[list[str], bool]:
        if self.kind == "trust":
            if found := {"Resource", "NotResource"} & given.keys():
                raise PolicyFault(
                    f"{found.pop()}: this element is not allowed in a trust policy, which applies only to its role"
                )
            return ["*"], False
        resources, excepted = _read_negatable_element(given, "Resource")
        if not self.strict:
            resources = list(map(_pad_arn_with_wildcards, resources))
        for resource in resources:
            if resource != "*":
                _call_with_element_in_errors("Resource", self._check_resource, resource)
        return resources, excepted

    def _check_resource(self, resource: str) -> None:
        _, partition, service, region, account, last = split_arn(resource)
        if self.strict:
            is_valid = partition == "aws" and service in ("s3", "iam", "sts", *OTHER_SERVICES)
        else:
            is_valid = partition in ("aws", "*") and {*service}.isdisjoint("*?$")
        if not is_valid:
            raise PolicyFault(
                f"{format_json_value(resource)} does not start with arn:aws: and a service such as s3 or iam"
            )
        if self.strict and self.variables and "$" in region + account:
            raise PolicyFault(f"{format_json_value(resource)} has a variable before the last component of the ARN")
        if self.kind == "bucket":
            after = last.removeprefix(self.bucket)
            if service != "s3" or after == last or after[:1] not in ("", "/", "*", "?"):
                raise PolicyFault(
                    f"{format_json_value(resource)} is outside this bucket; write arn:aws:s3:::{self.bucket} or"
                    f" arn:aws:s3:::{self.bucket}/KEY"
                )

    def _check_condition_keys_known(self, conditions: tuple[Condition, ...], variables: frozenset[Variable]) -> None:
        for condition in conditions:
            if not is_known_condition_key(condition.key):
                message = f"{format_json_value(condition.written_key)} is not a condition key of s3, iam, sts or aws"
                raise PolicyFault(f"Condition: {condition.operator}: {message}{spelling_hint(condition.key)}")
        of_conditions = frozenset[Variable]().union(*(condition.variables for condition in conditions))
        for variable in sorted(variables, key=lambda each: each.key):
            key, element = variable.key, "Condition" if variable in of_conditions else "Resource"
            if not is_known_condition_key(key):
                message = (
                    f"the variable {format_json_value(f'${{{key}}}')} is not a known condition key{spelling_hint(key)}"
                )
                raise PolicyFault(f"{element}: {message}")

    def _compile_resources(self, resources: list[str]) -> tuple[PatternSet, ArnPatterns | None]:
        plain, arns = [], []
        for resource in resources:
            parts = ["*"] if resource == "*" else split_arn(resource)
            if any("*" in part or "?" in part for part in parts[:5]) and resource != "*":
                arns.append([_call_with_element_in_errors("Resource", self._tokenize, part) for part in parts])
            else:
                plain.append(_call_with_element_in_errors("Resource", self._tokenize, resource))
        return PatternSet(plain), ArnPatterns(arns) if arns else None

    def _tokenize(self, text: str) -> tuple[Token, ...]:
        return tokenize_pattern(text, variables=self.variables)

    def _read_conditions(self, value: object) -> tuple[Condition, ...]:
        found = []
        for operator, keys in require_object(value, "Condition").items():
            by_key = require_object(keys, f"Condition: {operator}")
            if not by_key:
                raise PolicyFault(f"Condition: {operator} has no condition key")
            for key, values in by_key.items():
                wanted = require_strings(values, f"Condition: {operator}: {key}", scalars=True)
                found.append(
                    _call_with_element_in_errors(
                        "Condition", Condition, operator, key, wanted, variables=self.variables
                    )
                )
        return tuple(found)


def check_actions_fit_resources(names: Sequence[str], resources: Sequence[str], *, each: bool) -> None:
    """Check that at least one of the actions applies to the resources, or with `each`, that every action does. Raises
    PolicyFault otherwise."""
    types = frozenset[str]().union(*map(resource_types, resources))
    idle = [
        name
        for name in names
        if (found := expand_action_pattern(name)) and not any(ACTIONS[one] in types for one in found)
    ]
    if idle and (each or len(idle) == len(names)):
        raise PolicyFault(
            f"Action: {format_json_value(idle[0])} never applies to Resource {format_json_value(resources[0])}"
            + (" or to any other resource of the statement" if len(resources) > 1 else "")
            + "; actions on objects need BUCKET/KEY, and actions on buckets need only BUCKET"
        )


def _pad_arn_with_wildcards(resource: str) -> str:
    """Append `*` for each component that is missing at the end of an ARN (IAM User Guide, 'Identify AWS resources with
    Amazon Resource Names')."""
    return resource + ":*" * (5 - resource.count(":")) if resource.startswith("arn:") else resource


def resource_types(resource: str) -> frozenset[str]:
    """Return the resource types, as used in `ACTIONS`, that a resource pattern can match."""
    if resource == "*":
        return frozenset(ACTIONS.values())
    _, _, service, _, _, last = split_arn(resource)
    start = re.split(r"[*?]|\$\{", last, maxsplit=1)[0]
    found = {"other"}
    if not last.strip("*"):
        found.add("none")
    if service == "s3":
        found |= {"object"} if "/" in last else {"bucket"} if start == last else {"bucket", "object"}
    if service == "kms" and (start.startswith("key/") or (start != last and "key/".startswith(start))):
        found.add("key")
    if service == "iam":
        found |= {
            each
            for each in ("user", "group", "role", "policy")
            if start.startswith(f"{each}/") or (start != last and f"{each}/".startswith(start))
        }
    return frozenset(found)


def _element_or_negation(given: JsonObject, element: str) -> tuple[str, bool]:
    """Return the name under which a statement has an element (`X` or `NotX`), and whether it is the negated name.
    Raises PolicyFault unless it has exactly one."""
    negation = f"Not{element}"
    if (element in given) == (negation in given):
        raise PolicyFault(f"{element}: a statement needs either {element} or {negation}, but not both")
    return (negation, True) if negation in given else (element, False)


def _read_negatable_element(given: JsonObject, element: str) -> tuple[list[str], bool]:
    name, negated = _element_or_negation(given, element)
    return require_strings(given[name], name), negated


def _call_with_element_in_errors[**P, T](
    element: str, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs
) -> T:
    """Call a function, and prefix the message of any PolicyFault that it raises with the element's name."""
    try:
        return function(*args, **kwargs)
    except PolicyFault as fault:
        raise PolicyFault(f"{element}: {fault}") from None
