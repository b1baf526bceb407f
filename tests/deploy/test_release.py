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
"""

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


@pytest.mark.sample("wheel", "git", rest="soak")
@pytest.mark.parametrize("source", ["*.whl", "git", "*-source.tar.gz"], ids=["wheel", "git", "archive"])
def test_a_python_package_installs_without_a_compiler_and_stores_an_object(request, repository, folder, source):
    wanted = f"git+{repository.as_uri()}" if source == "git" else only(request.getfixturevalue("release"), source)
    (programs := folder / "bin").mkdir()
    for program in Path("/usr/bin").iterdir():
        if program.name != "trilith" and not COMPILERS.fullmatch(program.name):
            (programs / program.name).symlink_to(program)
    with online():
        uv = environments.environment("uv").with_name("uv")
        places = {"UV_TOOL_DIR": f"{folder}/tools", "UV_TOOL_BIN_DIR": str(programs), "PATH": str(programs)}
        call(uv, "tool", "install", "--no-cache", "--python", sys.executable, wanted, environment=places)
    alone = ["env", "--ignore-environment", f"--chdir={folder}", f"HOME={folder}", f"PATH={programs}"]
    assert call(*alone, "/bin/sh", "-ec", ROUND_TRIP, given=DATA) == DATA


def test_one_wheel_serves_every_machine(release):
    assert only(release, "*.whl").name == f"trilith-{__version__}-py3-none-any.whl"


def test_the_debian_package_stores_an_object(engine, release):
    base = engine.base()
    install = """
        rm -r "$(python3 -c 'import sys; print(sys.base_prefix)')"  # the Python that the package was copied from
        (apt-get update; apt-get install --yes --no-install-recommends /release/*.deb) >&2 </dev/null; cd /srv
    """
    assert "python" not in call("dpkg-deb", "--field", only(release, "*.deb"), "Depends")
    options = ["--rm", "--interactive", f"--volume={release}:/release:ro", *base.run_options]
    assert engine("run", *options, base.name, "sh", "-ec", install + ROUND_TRIP, given=DATA) == DATA


@pytest.mark.parametrize(("pattern", "user"), [("*-image-a*", "1000"), ("*-image-minio-*", "0")])
def test_an_image_stores_an_object(engine, release, pattern, user):
    image = image_in(file := only(release, pattern))
    engine("rmi", "--force", image)  # so that the file is tested, not what the build has left
    engine("load", "--input", file)
    container = engine.start("--env=MINIO_DEFAULT_BUCKETS=default", image)
    container.retry("trilith", "put", "-", "default/key", "--dir=/data", given=DATA)
    assert container.run("trilith", "cat", "default/key", "--dir=/data") == DATA
    report = container.retry("trilith", "report", "-", "--dir=/data")
    assert f"\nPython {python_of_image()}." in report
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
    assert "/reference/commands/index.html" in call("tar", "-tf", only(release, "*-site.tar.gz"))


def test_the_workflow_publishes_the_files_of_both_architectures(release, folder):
    names, published = [file.name for file in release.iterdir() if file.name != "SHA256SUMS"], {"SHA256SUMS"}
    for architecture in ("amd64", "arm64"):
        (folder / architecture).mkdir()
        for name in names:
            published.add(renamed := re.sub("amd64|arm64", architecture, name))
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
    assert {"curl", "minio-client"} <= {name for source, name, *_ in rows if source == "debian"}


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
