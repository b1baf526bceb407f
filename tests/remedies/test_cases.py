"""Each problem that the status can show with a command has a case in this folder. This test only reads the source."""

import ast
from itertools import takewhile
from pathlib import Path

import pytest

from api.cli.commands import LISTED_COMMANDS
from api.operator import status


def problems_in(source):
    """The line, the literal parts of the text and the start of the command, for each command of each problem. The
    start is empty if the command comes from elsewhere."""
    functions = {
        one.name: one for one in ast.walk(ast.parse(source)) if isinstance(one, ast.FunctionDef | ast.AsyncFunctionDef)
    }
    for function in functions.values():
        for call in (one for one in ast.walk(function) if isinstance(one, ast.Call)):
            name, arguments = ast.unparse(call.func).rpartition(".")[2], call.args
            if isinstance(call.func, ast.Name):  # it may be a `partial` of `SectionReport.add`
                made = (one for one in _origins([call.func], function, {}) if isinstance(one, ast.Call))
                if bound := next(
                    (one.args for one in made if one.args and ast.unparse(one.args[0]) == "report.add"), None
                ):
                    name, arguments = "add", [*bound[1:], *arguments]
            if name == "add_stalled":
                yield call.lineno, _texts(_origins(arguments[:1], function, functions)), "process restart"
            elif name == "add" and len(arguments) > 2 and _may_be_problem(arguments[0]):
                tuples = [
                    one.elts for one in _origins(arguments[2:], function, functions) if isinstance(one, ast.Tuple)
                ]
                for command in {*map(_command, [arguments[2:], *tuples])} - {""} or {""}:
                    yield call.lineno, _texts(_origins(arguments[1:2], function, functions)), command


def _origins(expressions, function, functions):
    """All nodes of some expressions, of the last assignments to their names, and of the `functions` that they call."""
    assignments = [one for one in ast.walk(function) if isinstance(one, ast.Assign | ast.AnnAssign) and one.value]
    for node in (one for expression in expressions for one in ast.walk(expression)):
        yield node
        if isinstance(node, ast.Name) and node.id in functions:
            yield from ast.walk(functions[node.id])
        elif isinstance(node, ast.Name):
            earlier = [one for one in assignments if one.end_lineno < node.lineno and node.id in _assigned(one)]
            if earlier:
                yield from _origins([max(earlier, key=lambda one: one.lineno).value], function, functions)


def _assigned(statement):
    return {one.id for one in ast.walk(statement) if isinstance(one, ast.Name) and isinstance(one.ctx, ast.Store)}


def _may_be_problem(severity):
    return not (isinstance(severity, ast.Constant) and severity.value in ("advice", "fact"))


def _texts(nodes):
    return [one.value for one in nodes if isinstance(one, ast.Constant) and isinstance(one.value, str)]


def _command(nodes):
    words = _texts(takewhile(lambda one: isinstance(one, ast.Constant), nodes[:2]))
    return " ".join(words) if words and words[0] in LISTED_COMMANDS else ""


def without_case(source, cases):
    """The lines and commands of the problems that no case fits. A case counts for only one problem."""

    def fitting(problem):
        _, texts, start = problem
        return [one for one in left if one[1].startswith(start) and any(one[0] in text for text in texts or one[:1])]

    left = [*cases]
    for problem in sorted(problems_in(source), key=lambda one: len(fitting(one))):
        if found := fitting(problem):
            left.remove(found[0])
        else:
            yield problem[0], problem[2]


@pytest.mark.slow
def test_each_problem_with_a_command_has_a_case():
    nodes = [node for file in Path(__file__).parent.glob("test_*.py") for node in ast.walk(ast.parse(file.read_text()))]
    cases = {
        tuple(_texts(one.args)) for one in nodes if isinstance(one, ast.Call) and ast.unparse(one.func) == "repairs"
    }
    missing = [
        f"{file.name}:{line} {command}"
        for file in sorted(Path(status.__file__).parent.glob("*.py"))
        for line, command in without_case(file.read_text(), sorted(one[1:] for one in cases if one[0] == file.stem))
        if file.stem != "report"
    ]
    assert not missing, missing


def test_a_new_problem_and_a_new_command_are_noticed():
    source = """def read(report):
        text, warn = f"{name} is late", partial(report.add, "degraded")
        words = ("resume",) if is_paused else ("disk", "list")
        warn(text, *words)
        report.add(severity, "it is late again", "resume")
        report.add_stalled("it hangs")
        report.add("advice", "it is slow", "resume")
        warn("it is gone")"""
    missing = sorted(without_case(source, [("is late", "resume")]))
    assert missing == [(4, "disk list"), (5, "resume"), (6, "process restart")]
