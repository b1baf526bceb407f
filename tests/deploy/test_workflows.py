"""What can be checked of the GitHub workflows without GitHub."""

import yaml

from tests.clients.environments import program
from tests.deploy.debian import ROOT
from tests.deploy.engine import call
from tests.full import FULL

WORKFLOWS = ROOT / ".github/workflows"


def test_actionlint_and_shellcheck_pass():
    call(program("shellcheck"), ROOT / ".ci/release")
    call(program("actionlint"), *WORKFLOWS.iterdir())


def test_each_part_runs_each_night():
    assert yaml.safe_load((WORKFLOWS / "nightly.yml").read_text())["jobs"]["part"]["strategy"]["matrix"]["part"] == FULL
