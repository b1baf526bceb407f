"""Finds the error codes that source code produces, by following strings to the places where errors are constructed.

A string counts only if it becomes the code of an error that is then used, for instance raised or returned. A string in
a table of statuses, in a comparison or in a docstring does not count. The search follows conditional expressions,
variables, parameters of functions and fields of classes. It matches functions and fields by name, without types.
"""

import ast
from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import NamedTuple

KINDS = ("Refused", "Unavailable", "OutcomeUnknown", "Corrupt")

type Scope = ast.Module | ast.FunctionDef | ast.AsyncFunctionDef


class Parameter(NamedTuple):
    """A parameter of a function or a class. `position` is None for a keyword-only parameter."""

    function: str
    position: int | None
    name: str


class Place(NamedTuple):
    """A node with the module and the functions around it, the outermost first."""

    node: ast.AST
    scopes: tuple[Scope, ...]


def produced_codes(sources: Iterable[str]) -> set[str]:
    """The codes of all errors that these modules construct."""
    search = _Search([ast.parse(source) for source in sources])
    subclasses = [each.name for each in search.classes if any(_name(base) in KINDS for base in each.bases)]
    codes = [Parameter(kind, 0, "code") for kind in (*KINDS, *subclasses)]
    codes.append(Parameter("Failed", 1, "code"))  # the result of a command that the state machine refuses
    return {code for parameter in codes for code in search.passed_as(parameter)}


class _Search:
    def __init__(self, modules: list[ast.Module]) -> None:
        self.classes: list[ast.ClassDef] = []
        self._calls: dict[str, list[Place]] = defaultdict(list)
        self._seen: set[object] = set()
        for module in modules:
            self._index(module, (module,))

    def _index(self, parent: ast.AST, scopes: tuple[Scope, ...]) -> None:
        for node in ast.iter_child_nodes(parent):
            if isinstance(node, ast.ClassDef):
                self.classes.append(node)
            elif isinstance(node, ast.Call):
                for name in _callees(node, scopes):
                    if not (isinstance(parent, ast.Expr) and name in (*KINDS, "Failed", "refused")):  # a dropped error
                        self._calls[name].append(Place(node, scopes))
            is_function = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
            self._index(node, (*scopes, node) if is_function else scopes)

    def passed_as(self, parameter: Parameter) -> Iterator[str]:
        """The strings that callers pass for a parameter."""
        for call, scopes in self._calls[parameter.function]:
            given = [keyword.value for keyword in call.keywords if keyword.arg == parameter.name]
            if parameter.position is not None:
                given += call.args[parameter.position : parameter.position + 1]
            for value in given:
                yield from self._strings(value, scopes)

    def _strings(self, value: ast.AST | None, scopes: tuple[Scope, ...]) -> Iterator[str]:
        """The strings that an expression can have as its value."""
        if value in self._seen:
            return
        self._seen.add(value)
        match value:
            case ast.Constant(str(text)) if text:
                yield text
            case ast.IfExp(body=first, orelse=second) | ast.BoolOp(values=[first, second]):
                yield from self._strings(first, scopes)
                yield from self._strings(second, scopes)
            case ast.Name(name):
                yield from self._of_variable(name, scopes)
            case ast.Attribute(attr=name) if name != "code":  # `error.code` passes on the code of another error
                yield from self._of_field(name)

    def _of_variable(self, name: str, scopes: tuple[Scope, ...]) -> Iterator[str]:
        for scope in reversed(scopes):
            values, parameter = _assigned(name, scope), _parameter(name, scope)
            for value in values:
                yield from self._strings(value, scopes)
            if parameter is not None:
                yield from self.passed_as(parameter)
            if values or parameter is not None:
                return

    def _of_field(self, name: str) -> Iterator[str]:
        for owner in self.classes:
            fields = [field for field in owner.body if isinstance(field, ast.AnnAssign)]
            for position, field in enumerate(fields):
                if _name(field.target) == name:
                    yield from self._strings(field.value, ())
                    yield from self.passed_as(Parameter(owner.name, position, name))


def _name(node: ast.AST) -> str:
    """The last name in `a`, `a.b` or `a[T]`; empty for other expressions."""
    match node:
        case ast.Name(name) | ast.Attribute(attr=name):
            return name
        case ast.Subscript(generic):
            return _name(generic)
    return ""


def _callees(call: ast.Call, scopes: tuple[Scope, ...]) -> set[str]:
    """The names of what is called, also through a variable such as `kind = Refused if final else Unavailable`."""
    name = _name(call.func)
    chosen = _assigned(name, scopes[-1]) if name.islower() and len(scopes) > 1 else []
    return {name, *(_name(value.body) for value in chosen if isinstance(value, ast.IfExp))}


def _assigned(name: str, scope: Scope) -> list[ast.expr]:
    return [each.value for each in _assignments(scope) if _name(each.targets[0]) == name]


@lru_cache(maxsize=16)
def _assignments(scope: Scope) -> list[ast.Assign]:
    nodes = scope.body if isinstance(scope, ast.Module) else ast.walk(scope)
    return [node for node in nodes if isinstance(node, ast.Assign)]


def _parameter(name: str, scope: Scope) -> Parameter | None:
    if isinstance(scope, ast.Module):
        return None
    positional = [each.arg for each in (*scope.args.posonlyargs, *scope.args.args) if each.arg not in ("self", "cls")]
    if name in positional:
        return Parameter(scope.name, positional.index(name), name)
    return Parameter(scope.name, None, name) if name in [each.arg for each in scope.args.kwonlyargs] else None
