"""This version has a number of its own, and the rolling upgrade gets the source of the earlier ones."""

import re
import subprocess

import pytest

from tests.stored.releases import CHECKOUT, RELEASES, extract_source
from trilith import __version__


def test_the_version_is_above_that_of_every_recorded_release():
    for release in RELEASES:
        assert [*map(int, release.version.split("."))] < [*map(int, re.findall(r"\d+", __version__))]


def test_the_chart_has_the_version_of_the_program():
    chart = (CHECKOUT / "cluster/helm/Chart.yaml").read_text()
    assert re.findall(r'^(?:version|appVersion): "?([^"\n]+)', chart, re.MULTILINE) == [__version__] * 2


def git(folder, *arguments):
    settings = ("-c", "user.name=test", "-c", "user.email=", "-c", "commit.gpgsign=false")
    return subprocess.check_output(["git", *settings, *arguments], cwd=folder, text=True).strip()


@pytest.fixture
def released(tmp_path):
    """The id of a commit of `origin` that the shallow `clone` lacks."""
    origin = tmp_path / "origin"
    git(tmp_path, "init", "origin")
    for text in ("released", "later"):
        (origin / "file").write_text(text)
        git(origin, "add", "file")
        git(origin, "commit", "-m", text)
    git(tmp_path, "clone", "--depth=1", origin.as_uri(), "clone")
    return git(origin, "rev-parse", "HEAD^")


@pytest.mark.parametrize("protocol", ["0", "2"])  # version 0 refuses to send a commit by its id
def test_a_shallow_clone_fetches_a_release(tmp_path, released, protocol):
    git(tmp_path / "clone", "config", "protocol.version", protocol)
    extract_source(released, tmp_path / "source", tmp_path / "clone")
    assert (tmp_path / "source/file").read_text() == "released"


def test_a_release_that_cannot_be_fetched_is_an_error_with_advice(tmp_path, released):
    (tmp_path / "origin").rename(tmp_path / "gone")
    with pytest.raises(LookupError, match=f"lacks the release {released} .*git fetch --unshallow"):
        extract_source(released, tmp_path / "source", tmp_path / "clone")
