"""Outside the checkout, each file of `make release` installs a Trilith that stores and returns an object.

The tests build a release of the working tree, unless TRILITH_TEST_RELEASE names the folder of a built one.
"""

import json
import os
import re
import shlex
import shutil
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest
import yaml

from tests.clients import environments
from tests.deploy.debian import ROOT, online, python_of_image
from tests.deploy.engine import Failed, call
from tests.folders import DISK, short_folder
from trilith import __version__

DATA = "stored in chunks\n" * 1000
ROUND_TRIP = """
    trilith up store --detach --members=1 --chunkds=1 --apis=1 --port=0 --admin-port=0 >&2 </dev/null
    trap 'trilith down store >&2' EXIT
    trilith put - default/key --dir store >&2
    trilith cat default/key --dir store
    trilith report - --dir store | grep '^MD5 of uploads'
"""

# The module is timed against hashlib when it is loaded, and may lose on a busy machine.
WITH_MODULE = r"MD5 of uploads: (8 lanes with .+|hashlib \(the native module is slower on this processor\))\n"
WITHOUT_MODULE = r"MD5 of uploads: hashlib \(the native module was not built\)\n"
COMPILERS = re.compile(r"(.*-)?(cc|gcc|c89|c99|clang|[cg]\+\+)(-.*)?")


@pytest.fixture(scope="module")
def repository():
    """A new git repository, whose only commit has the working tree."""
    with short_folder(DISK) as made:
        for name in call("git", "-C", ROOT, "ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0"):
            if (ROOT / name).is_file():
                (made / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(ROOT / name, made / name)
        for words in (["init"], ["add", "--all", "--force"], ["commit", "--message=release"]):
            call("git", "-C", made, "-c", "user.name=test", "-c", "user.email=test@example.com", *words)
        (made / ".venv").symlink_to(sys.prefix)
        (made / ".git/info/exclude").write_text(".venv")
        yield made


@pytest.fixture(scope="module")
def release(module_engine, repository):
    if built := os.environ.get("TRILITH_TEST_RELEASE"):
        return Path(built).absolute()
    engine, base = shlex.join(module_engine.line), module_engine.base()
    (wrapper := repository / ".git/engine").write_text(f"""#!/bin/sh
        verb=$1; shift
        case $verb in
          build) set -- {shlex.join(base.build_options)} "$@" ;;
          run) set -- --env=DPKG_DEB_COMPRESSOR_TYPE=none {shlex.join(base.run_options)} "$@" ;;
        esac
        exec {engine} "$verb" "$@"
    """)
    wrapper.chmod(0o755)
    variables = {"ENGINE": str(wrapper), "IMAGE": "localhost/trilith-test-release", "TAG": f"v{__version__}"}
    with online():
        call("make", "-C", repository, "--assume-old=setup", "release", environment=variables, timeout_s=3600)
    return repository / "dist/release"


def only(release, pattern):
    [file] = release.glob(pattern)
    return file


def image_in(file):
    with tarfile.open(file) as archive:
        return json.load(archive.extractfile("manifest.json"))[0]["RepoTags"][0]


def assert_round_trip(output, md5_line):
    assert output.startswith(DATA)
    assert re.fullmatch(md5_line, output.removeprefix(DATA))


@pytest.mark.sample("manylinux", "git", "git-without-compiler", rest="soak")
@pytest.mark.parametrize(
    ("source", "has_compiler", "md5_line"),
    [
        pytest.param("*manylinux*.whl", False, WITH_MODULE, id="manylinux"),
        pytest.param("*-none-any.whl", False, WITHOUT_MODULE, id="pure"),
        pytest.param("git", True, WITH_MODULE, id="git"),
        pytest.param("git", False, WITHOUT_MODULE, id="git-without-compiler"),
        pytest.param("*-source.tar.gz", True, WITH_MODULE, id="archive"),
    ],
)
def test_a_python_package_stores_an_object(release, repository, folder, source, has_compiler, md5_line):
    wanted = f"git+{repository.as_uri()}" if source == "git" else only(release, source)
    (programs := folder / "bin").mkdir()
    for program in Path("/usr/bin").iterdir():
        if program.name != "trilith" and (has_compiler or not COMPILERS.fullmatch(program.name)):
            (programs / program.name).symlink_to(program)
    with online():
        uv = environments.environment("uv").with_name("uv")
        places = {"UV_TOOL_DIR": f"{folder}/tools", "UV_TOOL_BIN_DIR": str(programs), "PATH": str(programs)}
        call(uv, "tool", "install", "--no-cache", "--python", sys.executable, wanted, environment=places)
    alone = ["env", "--ignore-environment", f"--chdir={folder}", f"HOME={folder}", f"PATH={programs}"]
    assert_round_trip(call(*alone, "/bin/sh", "-ec", ROUND_TRIP, given=DATA), md5_line)


def test_the_wheels_differ_only_in_the_native_module(release):
    machine = os.uname().machine
    with (
        zipfile.ZipFile(only(release, f"*-cp313-abi3-manylinux*_{machine}.whl")) as linux,
        zipfile.ZipFile(only(release, "*-py3-none-any.whl")) as pure,
    ):
        different = {name for name in {*linux.namelist()} ^ {*pure.namelist()} if not name.endswith("/")}
    assert different == {"trilith/lib/api/core/data/_md5_lanes.abi3.so"}
    assert len([*release.glob("*.whl")]) == 2


def test_the_debian_package_stores_an_object(engine, release):
    base = engine.base()
    install = "(apt-get update; apt-get install --yes --no-install-recommends /release/*.deb) >&2 </dev/null; cd /srv"
    options = ["--rm", "--interactive", f"--volume={release}:/release:ro", *base.run_options]
    assert_round_trip(engine("run", *options, base.name, "sh", "-ec", install + ROUND_TRIP, given=DATA), WITH_MODULE)


@pytest.mark.parametrize(("pattern", "user"), [("*-image-a*", "1000"), ("*-image-minio-*", "0")])
def test_an_image_stores_an_object(engine, release, pattern, user):
    image = image_in(file := only(release, pattern))
    engine("rmi", "--force", image)  # so that the file is tested, not what the build has left
    engine("load", "--input", file)
    container = engine.start("--env=MINIO_DEFAULT_BUCKETS=default", image)
    container.retry("trilith", "put", "-", "default/key", "--dir=/data", given=DATA)
    assert container.run("trilith", "cat", "default/key", "--dir=/data") == DATA
    report = container.retry("trilith", "report", "-", "--dir=/data")
    assert re.search(f"{WITH_MODULE}Python {python_of_image()}", report)
    assert container.run("id", "-u").strip() == user
    if user != "0":
        container.wait_healthy()
    assert container.stop() == 0


def test_the_image_for_jobs_starts_mc(engine, release):
    image = image_in(file := only(release, "*-image-mc-*"))
    engine("rmi", "--force", image)
    engine("load", "--input", file)
    assert "alias" in engine("run", "--rm", image, "--help")


def test_the_chart_uses_the_image_of_the_release(release):
    images = re.findall(r'image: "(.*)"', call("helm", "template", only(release, "*-chart.tgz")))
    assert set(images) == {image_in(only(release, "*-image-a*"))}


def test_each_file_has_its_checksum(release):
    checked = call("env", f"--chdir={release}", "LC_ALL=C", "sha256sum", "--check", "SHA256SUMS").splitlines()
    assert set(checked) == {f"{file.name}: OK" for file in release.iterdir() if file.name != "SHA256SUMS"}
    assert "/cli/sync/index.html" in call("tar", "-tf", only(release, "*-site.tar.gz"))


def test_the_workflow_publishes_the_files_of_both_architectures(release, folder):
    names, published = [file.name for file in release.iterdir() if file.name != "SHA256SUMS"], {"SHA256SUMS"}
    for architecture, machine in (("amd64", "x86_64"), ("arm64", "aarch64")):
        (folder / architecture).mkdir()
        for name in names:
            published.add(renamed := re.sub("amd64|arm64", architecture, re.sub("x86_64|aarch64", machine, name)))
            (folder / architecture / renamed).write_text(architecture)
        call("sh", "-ec", f"cd {folder / architecture}; sha256sum -- * >../sums; mv ../sums SHA256SUMS")
    steps = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())["jobs"]["publish"]["steps"]
    [merge] = [step["run"] for step in steps if step.get("name", "").startswith("Merge")]
    checked = call("env", f"--chdir={folder}", "bash", "-ec", merge).splitlines()
    assert {file.name for file in (folder / "files").iterdir()} == published
    assert len(checked) == len(published) - 1


def test_the_list_of_dependencies_has_each_library_with_its_licence(release):
    rows = [line.split("\t") for line in only(release, "*.tsv").read_text().splitlines()]
    assert [row for row in rows if len(row) != 4 or not all(row)] == []
    listed = {f"{name.replace('-', '_')}-{version}".lower() for source, name, version, _ in rows if source == "pypi"}
    packed = re.findall(r"([^/]+)\.dist-info/\n", call("dpkg-deb", "--contents", only(release, "*.deb")).lower())
    assert set(packed) - listed == {f"trilith-{__version__}"}
    assert ["debian", "curl"] in [row[:2] for row in rows]


def test_a_wrong_tag_a_changed_tree_and_an_existing_folder_are_refused(repository, folder):
    script = repository / ".ci/release"
    with pytest.raises(Failed, match="the tag is v0, but"):
        call(script, folder / "new", environment={"TAG": "v0"})
    with pytest.raises(Failed, match="exists"):
        call(script, folder)
    (repository / "stray").touch()
    with pytest.raises(Failed, match="differs from its commit"):
        call(script, folder / "new")
    (repository / "stray").unlink()
