"""Enforces the import rules of the source."""

import ast
import re
from collections.abc import Iterator
from functools import cache
from graphlib import CycleError, TopologicalSorter
from importlib.util import find_spec
from itertools import pairwise
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent

TOPS: dict[str, tuple[str, ...]] = {
    "trilith": ("trilith",),
    "cluster": ("cluster", "trilith"),
    "metaraft": ("metaraft", "cluster", "trilith"),
    "chunkd": ("chunkd", "cluster", "trilith"),
    "api": ("api", "cluster", "trilith", "metaraft.protocol", "metaraft.direct", "chunkd.protocol"),
    "chaos": ("chaos", "cluster", "metaraft", "chunkd", "api", "trilith"),
    "tests": (),
}
"""Which of our packages each top-level package may import, with all packages below them. Tests may import everything,
and nothing imports them."""

API_ORDER = ("runtime", "core", "protocols", "client", "steward", "operator", "edge", "host", "migration", "cli")
"""The folders of `api`. Each may import only those before it."""

COMMAND_LINE = "api.cli"

ENTRY_POINTS = "trilith"
"""This module starts Trilith's own processes, and calls `import_module` there after it has extended the path."""

LAYERS = f"""
{" < ".join(f"api.{folder}" for folder in API_ORDER)}
api.operator < api < api.testing
cluster < cluster.local < cluster.node_keys < cluster.rpc < cluster.tracing
metaraft.raft < metaraft.journal, metaraft.protocol
metaraft.protocol.command_and_query < metaraft.protocol.iam < metaraft.protocol
metaraft.protocol < metaraft.rows < metaraft.state, metaraft.query
metaraft.rows < metaraft.state.iam < metaraft.state
metaraft.rows < metaraft.state.feed < metaraft.state
metaraft.journal, metaraft.state, metaraft.query < metaraft.storage < metaraft.snapshot < metaraft.backup
metaraft.state < metaraft.check < metaraft.recovery
metaraft.query, metaraft.state < metaraft.query.dispatch < metaraft.storage
metaraft.backup < metaraft.mirror < metaraft.rebuild < metaraft.recovery, metaraft.server < metaraft
metaraft.server < metaraft.repair < metaraft
metaraft.query < metaraft.direct < metaraft.storage
metaraft.storage < metaraft.members
chunkd.protocol < chunkd.store < chunkd
chaos.harness < chaos.load < chaos.faults
chaos.harness < chaos.bench, chaos.fuzz
chaos.sim.oracle < chaos.sim.cluster < chaos.sim.faults < chaos.sim.unguarded < chaos.sim
chaos.sim.cluster < chaos.sim.chunks < chaos.sim.lifecycle, chaos.sim.speeds < chaos.sim
chaos.sim.lifecycle < chaos.sim.rewrites < chaos.sim.bucket_snapshots < chaos.sim
chaos.faults < chaos.combined
chaos.crash < chaos.sim.machine < chaos.sim
chaos.combined, chaos.sim < chaos.sim.whole
chaos.bench, chaos.combined, chaos.crash, chaos.faults, chaos.fuzz, chaos.sim < chaos
"""
"""`a < b`: b may import a and all that a may import. Other imports between these packages are refused. A subfolder that
is not named here belongs to the layer of its parent, and may import its siblings as long as they form no cycle."""

PYSYNCOBJ = ("metaraft.raft", "chaos.sim")

ON_A_HOST = (COMMAND_LINE, "api.host", "api.operator.standby", "api.testing")
"""These work on the folders of members and disks, and so may import all of `metaraft` and `chunkd`."""

USING_CLICK = (COMMAND_LINE, "api.client", "chaos")

COMMAND_AS_PROGRAM = re.compile(
    r'"api\.cli\b[\w.:]*"|"-m",\s*"trilith"|(?<!shlex.join\()\[\s*("trilith"|program\(\)|.*with_name\("trilith"\))'
)
"""The ways in which source can start the command as a subprocess."""

RUNNING_THE_COMMAND = (COMMAND_LINE, "chaos", "api.host.__main__")
"""The entry point of a detached supervisor executes `trilith up` when another release is installed."""

RELEASED_PROGRAMS = (
    *("api.cli.main", "api.host", "api.host.admin", "api.host.admin.check", "api.host.admin.counters"),
    *("api.host.backup", "api.host.backup.requested", "api.operator.declarations.file"),
)
"""Running processes of the previous release start these modules with `python -m`, beside the roles."""

READING_LIKE_MINIO = (
    *(
        "api.protocols.s3",
        "api.protocols.iam",
        "api.operator.minio.admin",
        "api.browsers",
        "api.runtime.server.forwarded",
        "api.core.operations.inventory",
    ),
    "api.operator.declarations.inventories",  # checks a rule as the request of S3 does
    "api.app",  # passes the setting to the handlers of requests
    *("cluster.local.first_layout", "cluster.local.setup"),  # read the files of releases that stated no layout
)
"""`s3.like_minio` chooses how a request is understood and answered. It decides nothing about a host or about TLS."""

DIALECTS = ("api.protocols.rest", "api.protocols.s3")
"""They never import each other: what both need belongs to the operations."""

JUNK_DRAWERS = frozenset({"utils", "util", "common", "helpers", "helper", "manager", "managers"})

UNPICKLING = frozenset({"pickle", "_pickle", "cPickle", "marshal", "shelve", "dill", "cloudpickle", "jsonpickle"})
"""Modules that can run code while reading data."""


def module_name(root: Path, path: Path) -> str:
    """Dotted name of a source file below the root."""
    parts = path.relative_to(root).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


@cache
def imported(root: Path, path: Path) -> list[tuple[int, str]]:
    return list(find_imports(root, path))


def find_imports(root: Path, path: Path) -> Iterator[tuple[int, str]]:
    """(line, module) of each import in a file, also inside functions, and of `import_module` with a constant."""
    package = path.parent.relative_to(root).parts
    source = path.read_text(encoding="utf-8")
    for node in importing_nodes(source):
        match node:
            case ast.Import():
                yield from ((node.lineno, alias.name) for alias in node.names)
            case ast.ImportFrom():
                above = package[: len(package) - node.level + 1] if node.level else ()
                origin = ".".join((*above, *(node.module or "").split("."))).strip(".")
                for alias in node.names:
                    submodule = f"{origin}.{alias.name}"
                    yield node.lineno, submodule if is_module(root, submodule) else origin
            case ast.Call(func=ast.Attribute(attr="import_module") | ast.Name(id="import_module" | "__import__")):
                if node.args and isinstance(node.args[0], ast.Constant) and module_name(root, path) != ENTRY_POINTS:
                    yield node.lineno, str(node.args[0].value)
            case _:
                pass


@cache
def importing_nodes(source: str) -> list[ast.AST]:
    """The nodes that may import something. Several tests need those of all files."""
    walk = ast.walk if "import_module" in source or "__import__" in source else statements
    return [node for node in walk(ast.parse(source)) if isinstance(node, ast.Import | ast.ImportFrom | ast.Call)]


def statements(node: ast.AST) -> Iterator[ast.AST]:
    """All statements in a module. `ast.walk` also visits their expressions, and takes five times longer."""
    for field in ("body", "orelse", "finalbody", "handlers", "cases"):
        for child in getattr(node, field, ()):
            yield child
            yield from statements(child)


@cache
def is_module(root: Path, name: str) -> bool:
    """Whether we have a module or package with this name."""
    path = root.joinpath(*name.split("."))
    return path.with_suffix(".py").is_file() or path.is_dir()


def within(module: str, names: tuple[str, ...]) -> bool:
    """Whether the module is one of `names` or below one."""
    return any(module == name or module.startswith(f"{name}.") for name in names)


def below() -> dict[str, set[str]]:
    """Each package of LAYERS, and all that it may import."""
    found: dict[str, set[str]] = {}
    for line in LAYERS.split("\n"):
        groups = [group.strip().split(", ") for group in line.split("<")]
        for lower, upper in pairwise(groups):
            for package in upper:
                found.setdefault(package, set()).update(lower)
    for _ in found:
        for allowed in found.values():
            allowed.update(*(found.get(package, ()) for package in tuple(allowed)))
    return found


BELOW = below()
NAMED = set(BELOW).union(*BELOW.values())


def violation(importer: str, module: str) -> str | None:
    """Why `importer` may not import `module`; None if it may."""
    package, top = importer.partition(".")[0], module.partition(".")[0]
    if top in UNPICKLING:
        return "data from a network or a disk is never unpickled"
    if top == "pysyncobj" and not within(importer, PYSYNCOBJ):
        return "only the Raft core uses pysyncobj, and the simulator, which removes its guards"
    if top in ("click", "rich") and not within(importer, USING_CLICK):
        return "commands belong to the command line"
    if within(importer, ON_A_HOST) and top in ("metaraft", "chunkd"):
        return None
    if top in TOPS and not within(module, TOPS[package]):
        return f"of our packages, {package} may import only {', '.join(TOPS[package])}"
    mine, theirs = layer(importer), layer(module)
    if package == top and mine != theirs and theirs not in BELOW.get(mine, ()):
        return f"{theirs} is not below {mine}"
    for dialect in DIALECTS:
        others = tuple(other for other in DIALECTS if other != dialect)
        if within(importer, (dialect,)) and within(module, others):
            return "the dialects never import each other"
    return None


def layer(module: str) -> str:
    """The longest start of a module's name that LAYERS names."""
    return module if module in NAMED or "." not in module else layer(module.rpartition(".")[0])


def imported_test_files(root: Path, path: Path) -> list[str]:
    """The test files that a file imports. Shared code belongs in a module that is named for what it provides."""
    if not re.search(r"\btest_\w+\b(?!\()", path.read_text(encoding="utf-8")):  # most files need not be parsed
        return []
    return [module for _, module in imported(root, path) if module.rpartition(".")[2].startswith("test_")]


def violations(root: Path) -> list[str]:
    """All violations of the rules in the packages below the root."""
    found = []
    for package in TOPS:
        for path in sorted((root / package).rglob("*.py")):
            importer = module_name(root, path)
            if junk := JUNK_DRAWERS.intersection(importer.split(".")):
                found.append(f"{importer}: the name {', '.join(junk)} does not describe the content")
            if package == "tests":
                found += [f"{importer} imports the test file {name}" for name in imported_test_files(root, path)]
                continue  # they may import everything else
            for line, module in imported(root, path):
                if reason := violation(importer, module):
                    found.append(f"{importer}:{line} imports {module}: {reason}")
            if (
                importer != ENTRY_POINTS
                and not within(importer, RUNNING_THE_COMMAND)
                and COMMAND_AS_PROGRAM.search(path.read_text("utf-8"))
            ):
                found.append(
                    f"{importer} runs the command; call a function, or add a task to api.runtime.workers.tasks"
                )
    return found


def cycle(root: Path) -> list[str]:
    """Modules that import each other in a circle, also inside functions or under TYPE_CHECKING; empty if none do."""
    paths = [path for top in TOPS if top != "tests" for path in sorted((root / top).rglob("*.py"))]
    return cycle_in({module_name(root, path): {module for _, module in imported(root, path)} for path in paths})


def cycle_in(graph: dict[str, set[str]]) -> list[str]:
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return error.args[1]
    return []


def folder_cycle(root: Path) -> list[str]:
    """Sibling folders, at any depth, whose modules import each other in a circle; empty if there are none."""
    graph: dict[str, set[str]] = {}
    for path in (path for top in TOPS if top != "tests" for path in sorted((root / top).rglob("*.py"))):
        importer = path.parent.relative_to(root).parts
        for _, module in imported(root, path):
            parts = tuple(module.split("."))
            depth = 1 + sum(importer[:end] == parts[:end] for end in range(1, len(importer) + 1))
            if depth <= len(importer) and depth <= len(parts) and root.joinpath(*parts[:depth]).is_dir():
                graph.setdefault(".".join(importer[:depth]), set()).add(".".join(parts[:depth]))
    return cycle_in(graph)


def program_source(module: str) -> str:
    """The source that `python -m MODULE` runs."""
    spec = find_spec(module)
    if spec.submodule_search_locations:
        spec = find_spec(f"{module}.__main__")
    return Path(spec.origin).read_text("utf-8")


def test_all_imports_follow_the_rules() -> None:
    assert violations(ROOT) == []


def test_only_the_handlers_of_requests_read_the_dialect() -> None:
    paths = (path for top in TOPS if top != "tests" for path in (ROOT / top).rglob("*.py"))
    sources = {module_name(ROOT, path): text for path in paths if "like_minio" in (text := path.read_text("utf-8"))}
    readers = {
        module
        for module, source in sources.items()
        if any(isinstance(node, ast.Attribute) and node.attr == "like_minio" for node in ast.walk(ast.parse(source)))
    }
    assert "api.protocols.s3.dialect" in readers
    assert [module for module in readers if not within(module, READING_LIKE_MINIO)] == []


def test_each_module_that_the_product_starts_is_a_program() -> None:
    sources = (path.read_text("utf-8") for top in TOPS if top != "tests" for path in (ROOT / top).rglob("*.py"))
    started = {
        module for source in sources for module in re.findall(r'"-m", "((?:api|chunkd|metaraft)[\w.]*)"', source)
    }
    assert "api.host" in started
    for module in (*started, *RELEASED_PROGRAMS):
        assert 'if __name__ == "__main__":' in program_source(module), module


def test_the_layers_have_no_cycle() -> None:
    assert [package for package, allowed in BELOW.items() if package in allowed] == []


def test_no_modules_import_each_other() -> None:
    assert cycle(ROOT) == []


def test_no_folders_import_each_other() -> None:
    assert folder_cycle(ROOT) == []


def test_a_cycle_between_folders_is_found_although_no_modules_form_one(tmp_path: Path) -> None:
    sources = {"a/high": "import api.core.b.low", "a/low": "", "b/deep/high": "from api.core.a import low", "b/low": ""}
    for name, source in sources.items():
        (path := tmp_path / "api/core" / f"{name}.py").parent.mkdir(parents=True, exist_ok=True)
        path.write_text(source)
    assert cycle(tmp_path) == []
    assert set(folder_cycle(tmp_path)) == {"api.core.a", "api.core.b"}


def test_the_tests_have_the_folders_of_api() -> None:
    assert {path.parent.name for path in ROOT.glob("tests/api/*/__init__.py")} == set(API_ORDER)


@pytest.mark.parametrize(
    "source",
    [
        "from api.first import A",
        "from . import first",
        "if TYPE_CHECKING:\n    from api.first import A",
        "def late():\n    import api.first",
    ],
)
def test_a_cycle_is_found(tmp_path: Path, source: str) -> None:
    (tmp_path / "api").mkdir()
    for name, text in {"first": "import api.second", "second": "from api import third", "third": source}.items():
        (tmp_path / "api" / f"{name}.py").write_text(text)
    assert set(cycle(tmp_path)) == {"api.first", "api.second", "api.third"}


def test_all_packages_are_checked() -> None:
    ours = {path.parent.name for path in ROOT.glob("*/__init__.py")}
    assert ours == set(TOPS)
    assert {module_name(ROOT, path) for path in ROOT.glob("api/*/__init__.py")} - NAMED == set()
    assert [name for name in NAMED if not is_module(ROOT, name)] == []


@pytest.mark.parametrize(
    ("file", "source"),
    [
        ("cluster/local/create.py", "import api.cli.main"),
        ("cluster/local/create.py", "import click"),
        ("metaraft/members/replace.py", "from click import echo"),
        ("chunkd/adopt.py", "import click"),
        ("api/operator/admin/disks/add.py", "import click"),
        ("api/operator/admin/disks/add.py", "from rich.progress import Progress"),
        ("api/operator/admin/disks/add.py", "from api.cli.output import say"),
        ("api/operator/admin/disks/add.py", "from metaraft.check.references import compare"),
        ("api/operator/admin/disks/add.py", "from chunkd.prepare import prepare_replacement"),
        ("api/app.py", "from api.cli import main"),
        ("api/host/run.py", "from api.cli import main"),
        ("api/migration/importing/run.py", "import click"),
        ("api/steward/new_members.py", 'line = [sys.executable, "-P", "-m", "api.cli.main", "member"]'),
        ("api/host/run.py", 'line = [sys.executable, "-m", "trilith", "up"]'),
        ("api/host/run.py", 'subprocess.run([program(), "up"])'),
        ("cluster/installed.py", 'subprocess.run(["trilith", "--help"])'),
        ("api/cli/main.py", "import chaos.bench.throughput"),
        ("cluster/config.py", "from metaraft.protocol.model import Bucket"),
        ("metaraft/server/member.py", "from chunkd.protocol import chunk_format"),
        ("metaraft/server/member.py", "import pysyncobj"),
        ("chaos/load/load.py", "import pysyncobj"),
        ("chunkd/store/store.py", "def late():\n    from metaraft.protocol.client import MetaClient"),
        ("chunkd/store/store.py", "from pickle import loads"),
        ("api/app.py", "from metaraft.storage.database import Store"),
        ("api/app.py", "from metaraft import store"),
        ("api/app.py", "import metaraft"),
        ("api/app.py", "from chunkd.store.store import Store"),
        ("api/app.py", "import chaos.bench.throughput"),
        ("api/protocols/rest/objects.py", "from api.protocols.s3.protocol.xml import encode"),
        ("api/protocols/rest/objects.py", "from ..s3 import xml"),
        ("api/protocols/s3/protocol/xml.py", "from api.protocols import rest"),
        ("chaos/load/load.py", "from tests.disks import Disk"),
        ("metaraft/state/machine.py", "import marshal"),
        ("chaos/load/load.py", "importlib.import_module('shelve')"),
        ("metaraft/rows/lmdb.py", "from metaraft.storage.database import Store"),
        ("api/core/data/writer.py", "from api.protocols.s3 import dialect"),
        ("api/operator/admin/action.py", "from api.host.backup import add"),
        ("tests/test_a.py", "from tests.test_b import shared"),
        ("tests/shared.py", "from tests import (\n    test_b,\n)"),
        ("api/utils.py", ""),
        ("cluster/common/frames.py", ""),
    ],
)
def test_a_violation_is_found(tmp_path: Path, file: str, source: str) -> None:
    for module in (
        "metaraft/storage/database.py",
        "chunkd/protocol/chunk_format.py",
        "api/protocols/s3/protocol/xml.py",
        "api/protocols/rest/objects.py",
        "api/cli/main.py",
        "tests/test_b.py",
        file,
    ):
        path = tmp_path / module
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    (tmp_path / file).write_text(source)
    assert len(violations(tmp_path)) == 1


@pytest.mark.parametrize(
    ("file", "source"),
    [
        ("api/cli/main.py", "from cluster import config\nfrom .output import table"),
        ("metaraft/raft/pysyncobj_adapter.py", "from pysyncobj.node import Node"),
        ("chaos/sim/unguarded/cluster.py", "from pysyncobj import SyncObj"),
        (
            "api/app.py",
            "from metaraft.protocol.client import MetaClient\nfrom chunkd.protocol import node\nimport trio",
        ),
        ("api/protocols/rest/objects.py", "from api.core.operations.objects import put"),
        ("chaos/load/load.py", "import api.app, metaraft.journal.journal"),
    ],
)
def test_allowed_imports_pass(tmp_path: Path, file: str, source: str) -> None:
    for module in ("chunkd/protocol/chunk_format.py", "cluster/config.py", file):
        path = tmp_path / module
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    (tmp_path / file).write_text(source)
    assert violations(tmp_path) == []
