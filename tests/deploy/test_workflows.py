"""What can be checked of the GitHub workflows without GitHub."""

import yaml

from tests.clients.environments import program
from tests.deploy.debian import ROOT
from tests.deploy.engine import call

WORKFLOWS = ROOT / ".github/workflows"


def test_actionlint_and_shellcheck_pass():
    call(program("shellcheck"), ROOT / ".ci/release")
    call(program("actionlint"), *WORKFLOWS.iterdir())


def test_all_checks_and_a_soak_run_each_night():
    job = yaml.safe_load((WORKFLOWS / "nightly.yml").read_text())["jobs"]["make"]
    assert job["strategy"]["matrix"]["target"] == ["test-full", "soak"]
