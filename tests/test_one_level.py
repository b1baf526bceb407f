"""Only the code that replays old logs or reads old files names a feature level up to `LEVEL_MIN`."""

import ast
import re
from pathlib import Path

import pytest

from cluster.feature_level import LEVEL_MIN

ROOT = Path(__file__).parents[1]

REPLAY = (
    "metaraft/state/",
    "metaraft/rows/",
    "metaraft/protocol/",  # declares the level of each command and field
    "metaraft/raft/membership.py",  # the same, for the entries that change members
    "metaraft/backup/backup_file.py",
    "metaraft/backup/restore.py",
    "metaraft/recovery/salvage/",
    "cluster/config.py",  # an old `cluster.toml` has no `founding_level`
    "cluster/local/create.py",  # nor does a restored cluster know it
)
CLIENT = tuple(f"metaraft/protocol/{name}.py" for name in ("calls", "channels", "client", "shared_reads", "upgrade"))

_LEVEL_VALUE = re.compile(r"_?((feature|founding)_)?level(_max)?|.*_LEVEL")
_IN_TEXT = re.compile(rf"\b(?:feature|[bB]elow|[fF]rom|[aA]t) level [1-{LEVEL_MIN - 1}]\b")


def is_old_number(node, below=LEVEL_MIN):
    numbers = (one.value for one in ast.walk(node) if isinstance(one, ast.Constant) and type(one.value) is int)
    return not isinstance(node, ast.Call | ast.Subscript) and any(0 < number < below for number in numbers)


def name_of(node):
    node = node.func if isinstance(node, ast.Call) else node
    return getattr(node, "id", None) or getattr(node, "attr", None) or getattr(node, "name", "")


def is_level(node):
    return bool(_LEVEL_VALUE.fullmatch(name_of(node)))


def old_level_names(source):
    """The constants of a module of the replay that stand for a level."""
    return {
        name.id
        for node in ast.parse(source).body
        if isinstance(node, ast.Assign)
        for name in ast.walk(node.targets[0])
        if isinstance(name, ast.Name) and "LEVEL" in name.id.split("_") and is_old_number(node.value, LEVEL_MIN + 1)
    }


def lines_with_old_levels(source, names):
    lines = {source.count("\n", 0, found.start()) + 1 for found in _IN_TEXT.finditer(source)}
    for node in ast.walk(ast.parse(source)) if "level" in source.lower() else ():
        match node:
            case ast.Compare(left=left, comparators=others):
                sides = [left, *others]
                is_old = any(map(is_level, sides)) and any(is_old_number(one, LEVEL_MIN + 1) for one in sides)
            case ast.keyword(arg=str(name), value=value) | ast.Assign(targets=[ast.Name(id=name)], value=value):
                is_old = _LEVEL_VALUE.fullmatch(name) and "COMPRESSION" not in name and is_old_number(value)
            case ast.Subscript(value=ast.Attribute(attr="added")):
                is_old = True
            case ast.Name() | ast.Attribute() | ast.alias():
                is_old = name_of(node) in names
            case _:
                is_old = False
        if is_old:
            lines.add(node.lineno)
    return sorted(lines)


@pytest.mark.parametrize(
    "line",
    [
        "if space.level >= 3: pass",
        "if 0 < facts.level < 7: pass",
        "if feature_level(rows) < 5: pass",
        "from metaraft.protocol.zones import ZONES_LEVEL",
        "if level < Disk.added['capacity']: pass",
        "PACKS_LEVEL = 4",
        "create(founding_level=2)",
        "refuse('this needs feature level 4')",
    ],
)
def test_each_way_to_name_an_old_level_is_found(line):
    assert lines_with_old_levels(f"level = LEVEL_MIN\n{line}\nif 0 < level < 8: pass", {"ZONES_LEVEL"}) == [2]


def test_no_code_outside_the_replay_names_an_old_level():
    packages = "api", "chaos", "chunkd", "cluster", "metaraft", "trilith"
    sources = {str(file.relative_to(ROOT)): file.read_text() for one in packages for file in (ROOT / one).rglob("*.py")}
    replay = {name for name in sources if name.startswith(REPLAY) and name not in CLIENT}
    names = {found for name in replay if "LEVEL" in sources[name] for found in old_level_names(sources[name])}
    assert "ZONES_LEVEL" in names
    found = {name: lines_with_old_levels(sources[name], names) for name in sources.keys() - replay}
    assert {name: lines for name, lines in found.items() if lines} == {}
