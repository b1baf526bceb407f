"""The wheel, installed where other packages have the names of ours, and used in a project that has them too."""

import ast
import json
import os
import re
import shutil
import signal
import site
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from cluster.process import process_start_time
from tests.clients.environments import environment
from tests.folders import short_folder
from tests.polling import block_until

pytestmark = [pytest.mark.probe, pytest.mark.real_starts]

ROOT = Path(__file__).parents[2]
NAMES = ("api", "chaos", "chunkd", "cluster", "metaraft")
EXAMPLES = re.findall(r"```python\n(.*?)```", (ROOT / "docs" / "python.md").read_text("utf-8"), re.DOTALL)
(IN_README,) = re.findall(r"```python\n(.*?)```", (ROOT / "README.md").read_text("utf-8"), re.DOTALL)
FINDS = f"import importlib.util; print([name for name in {NAMES} if importlib.util.find_spec(name)])"


@pytest.fixture(scope="module")
def with_wheel():
    """An environment with the wheel. It borrows the libraries of this environment, and boto3 of the clients'."""
    with short_folder() as folder:
        pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
        wheel = [*pip, "wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", folder, ROOT]
        subprocess.run(wheel, check=True)
        venv.create(folder / "venv")
        python = folder / "venv" / "bin" / "python"
        subprocess.run([*pip, "--python", python, "install", "--no-deps", *folder.glob("*.whl")], check=True)
        borrowed = [packages_of(environment("aws").parents[1]), *site.getsitepackages()]
        (packages_of(folder / "venv") / "libraries.pth").write_text("\n".join(map(str, borrowed)))
        yield folder


@pytest.fixture
def installed(with_wheel):
    """The same, with an empty project and without the foreign packages of earlier tests."""
    (with_wheel / "project").mkdir()
    yield with_wheel
    for folder in (with_wheel / "project", *(packages_of(with_wheel / "venv") / name for name in NAMES)):
        shutil.rmtree(folder, ignore_errors=True)


def packages_of(folder):
    return next((folder / "lib").glob("*/site-packages"))


def foreign(folder, *names):
    """Packages of somebody else."""
    for name in names:
        (folder / name).mkdir(parents=True)
        (folder / name / "__init__.py").write_text("raise ImportError('not of Trilith')\n")


def start(folder, *line, **variables):
    """Start a program of the environment in the project's folder."""
    line = (str(folder / "venv" / "bin" / line[0]), *line[1:])
    given = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"} | variables
    return subprocess.Popen(line, cwd=folder / "project", env=given, stdout=subprocess.PIPE, text=True)


def run(folder, *line, **variables):
    """The output of such a program, which must succeed."""
    process = start(folder, *line, **variables)
    output, _ = process.communicate()
    assert process.returncode == 0, (line, output)
    return output


def test_the_documented_modules_are_found_beside_the_command(installed):
    for module in ("metaraft", "chunkd", "api", "api.steward"):
        assert "--node NAME" in run(installed, "python", "-P", "-m", module, "--help")


def test_a_role_runs_beside_other_packages_with_the_same_names(installed):
    run(installed, "trilith", "init", "c", "--members", "1", "--chunkds", "1")
    foreign(packages_of(installed / "venv"), *NAMES)
    shutil.rmtree(installed / "project" / "c" / "chunk-1")
    run(installed, "python", "-P", "-m", "chunkd", "--config=c/cluster.toml", "--node", "chunk-1", "--prepare")
    assert any((installed / "project" / "c" / "chunk-1").iterdir())


def test_a_role_runs_from_the_source_that_pythonpath_names(installed):
    (installed / "project" / "chunkd.py").write_text("print('another release')")
    line = ("python", "-P", "-m", "chunkd", "--config", "cluster.toml", "--node", "chunk-1")
    assert run(installed, *line, PYTHONPATH=str(installed / "project")) == "another release\n"


@pytest.mark.guarantee
def test_no_other_program_finds_our_packages(installed):
    (installed / "project" / "tool.py").write_text(FINDS)
    for line in (("-c", FINDS), ("-m", "tool"), ("-m", "tool", "api"), ("tool.py", "-m", "api", "--config", "--node")):
        assert run(installed, "python", *line) == "[]\n", line


def test_another_program_imports_only_our_small_start_module_and_what_python_needs_to_call_it(installed):
    lists = "import pkgutil, re, sys; print(*sys.modules)"
    start_file = packages_of(installed / "venv") / "trilith.start"
    with_ours = run(installed, "python", "-c", lists).split()
    hidden = start_file.rename(start_file.with_suffix(".hidden"))
    try:
        without = run(installed, "python", "-c", lists).split()
    finally:
        hidden.rename(start_file)
    assert {*with_ours} - {*without} == {"_trilith_role_path"}


def test_the_only_installed_benchmark_is_that_of_the_manual_and_it_runs(installed):
    listed = run(installed, "trilith", "chaos", "measure", "--help").partition("Commands:\n")[2]
    pages = " ".join(page.read_text("utf-8") for page in (ROOT / "docs/run").glob("*.md"))
    assert {*re.findall(r"^  (\S+)", listed, re.MULTILINE)} == {*re.findall(r"chaos\s+measure\s+([a-z-]+)", pages)}
    table = run(installed, "trilith", "chaos", "measure", "scaling", "sizes", "--sizes=1K", "--seconds=0.1")
    assert "ms/request" in table


def test_no_installed_module_imports_one_that_the_wheel_omits(installed):
    library = packages_of(installed / "venv") / "trilith" / "lib"
    omitted = {
        ".".join(file.relative_to(ROOT).with_suffix("").parts)
        for file in (ROOT / "chaos").rglob("*.py")
        if not (library / file.relative_to(ROOT)).exists()
    }
    imported = {
        name
        for file in library.rglob("*.py")
        for node in ast.walk(ast.parse(file.read_bytes()))
        if isinstance(node, ast.ImportFrom)
        for name in (node.module, *(f"{node.module}.{alias.name}" for alias in node.names))
    }
    assert imported & omitted == {"chaos.bench_commands"}  # `chaos.__main__` checks that this module exists


@pytest.mark.guarantee
def test_a_project_with_a_package_api_without_init_keeps_working(installed):
    api = installed / "project" / "api"
    api.mkdir()
    (api / "routes.py").write_text("NAME = 'theirs'")
    (api / "__main__.py").write_text("from api.routes import NAME; print(NAME)")
    assert run(installed, "python", "-c", "from api.routes import NAME; print(NAME)") == "theirs\n"
    assert run(installed, "python", "-m", "api", "--config", "file") == "theirs\n"
    api.rename(packages_of(installed / "venv") / "api")
    assert run(installed, "python", "-P", "-m", "api", "--help") == "theirs\n"


def test_the_module_is_the_command_and_has_its_version(installed):
    version = run(installed, "python", "-c", "import trilith; print(trilith.__version__)")
    assert re.fullmatch(r"\d+\.\d+\.\d+\n", version)
    foreign(installed / "project", *NAMES)
    assert run(installed, "python", "-m", "trilith", "--version").endswith(f" version {version}")


def test_the_examples_of_the_manual_print_what_their_comments_say_and_import_none_of_our_packages(installed):
    *examples, fixture, local = EXAMPLES
    (installed / "project" / "cat.png").write_bytes(b"png")
    (installed / "project" / "test_example.py").write_text(fixture)
    assert "1 passed" in run(installed, "python", "-m", "pytest", "-q", "test_example.py")
    # The store of the last example serves the others.
    program = f"""import logging, os, sys
path = [*sys.path]
{local}
    os.environ["AWS_ENDPOINT_URL"] = cluster.endpoint
    os.environ.update(AWS_ACCESS_KEY_ID=cluster.access_key, AWS_SECRET_ACCESS_KEY=cluster.secret_key)
    for example in {examples!r}:
        exec(example, {{}})
    exec({IN_README!r}.replace("http://127.0.0.1:9000", cluster.endpoint), {{}})
    assert bucket.get(bucket.get("index.txt").text).text == "hello"
print(cluster.directory.exists(), sys.modules.keys() & {set(NAMES)}, sys.path == path, logging.root.handlers)
{FINDS}"""
    printed = re.findall(r"print\(.*  # (.*)", "".join((local, *examples)))
    assert run(installed, "python", "-c", program).splitlines() == [*printed, "False set() True []", "[]"]


def test_the_examples_of_the_manual_pass_strict_mypy_and_a_wrong_call_does_not(installed):
    wrong = "import trilith\ntrilith.Client().bucket('b').put('k', 1)\n"
    for number, example in enumerate((wrong, IN_README, *EXAMPLES)):
        (installed / "project" / f"example_{number}.py").write_text(example)
    (installed / "project" / "mypy.ini").write_text("[mypy]\n[mypy-boto3]\nignore_missing_imports = true\n")
    output, _ = start(installed, "python", "-m", "mypy", "--strict", ".").communicate()
    assert re.findall(r"^(\S+): error: .*\[(.*)]$", output, re.MULTILINE) == [("example_0.py:2", "arg-type")], output


def test_a_local_cluster_ends_with_a_killed_caller_and_leaves_nothing(installed):
    foreign(installed / "project", *NAMES)
    waits = "import signal, trilith; print(trilith.LocalCluster().__enter__().directory, flush=True); signal.pause()"
    with start(installed, "python", "-c", waits) as caller:
        try:
            directory = Path(caller.stdout.readline().strip())
            pids = [json.loads(file.read_text()) for file in (directory / "run").glob("*.pid")]
        finally:
            caller.send_signal(signal.SIGKILL)
    assert len(pids) == 5
    block_until(lambda: not directory.exists() and not any(map(process_start_time, pids)))


def test_a_local_cluster_that_cannot_start_says_why_and_leaves_nothing(installed):
    temporary = installed / "project" / os.fsdecode(b"\xff")
    temporary.mkdir()
    tries = "import trilith\ntry: trilith.LocalCluster().__enter__()\nexcept RuntimeError as error: print(error)"
    assert "is not UTF-8" in run(installed, "python", "-c", tries, TMPDIR=str(temporary))
    assert list(temporary.iterdir()) == []


@pytest.mark.guarantee
def test_a_cluster_runs_beside_other_packages_with_the_same_names(installed):
    packages = packages_of(installed / "venv")
    assert not {path.name for path in packages.iterdir()}.intersection(NAMES)
    foreign(packages, *NAMES)
    project = installed / "project"
    foreign(project, *NAMES)
    (project / "file").write_text("stored\n")
    project_first = {"PYTHONPATH": str(project), "TRILITH_DIR": str(installed / "c")}
    try:
        run(installed, "trilith", "up", "--detach", "--port", "0", "--admin-port", "0", **project_first)
        run(installed, "trilith", "put", "file", "default", **project_first)
        assert run(installed, "trilith", "get", "default/file", "-", **project_first) == "stored\n"
        assert "chunk-3" in run(installed, "trilith", "disk", "list", **project_first)
    finally:
        run(installed, "trilith", "down", **project_first)


def test_the_programs_that_a_role_starts_find_our_packages(installed):
    child = [str(installed / "venv" / "bin" / "python"), "-P", "-c", "import metaraft; print('found')"]
    (installed / "project" / "chunkd.py").write_text(f"import subprocess; subprocess.run({child}, check=True)")
    line = ("python", "-P", "-m", "chunkd", "--config", "cluster.toml", "--node", "chunk-1")
    assert run(installed, *line, PYTHONPATH=str(installed / "project")) == "found\n"
