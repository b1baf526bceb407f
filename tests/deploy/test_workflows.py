"""What can be checked of the GitHub workflows without GitHub."""

import yaml

from tests.clients.environments import program
from tests.deploy.debian import ROOT, python_of_image
from tests.deploy.engine import call

WORKFLOWS = ROOT / ".github/workflows"


def test_actionlint_and_shellcheck_pass():
    call(program("shellcheck"), *(ROOT / ".ci" / name for name in ("release", "deb/build")))
    call(program("shellcheck"), *(ROOT / "cluster/image").iterdir())
    call(program("actionlint"), *WORKFLOWS.iterdir())


def test_the_workflows_use_the_python_that_a_release_ships():
    jobs = [job for file in WORKFLOWS.iterdir() for job in yaml.safe_load(file.read_text())["jobs"].values()]
    steps = [step for job in jobs for step in job.get("steps", ()) if "setup-python" in step.get("uses", "")]
    assert {step["with"]["python-version"] for step in steps} == {python_of_image()}
    assert f"image: python:{python_of_image()}-" in (WORKFLOWS / "nightly.yml").read_text()


def test_all_checks_and_a_soak_run_each_night():
    job = yaml.safe_load((WORKFLOWS / "nightly.yml").read_text())["jobs"]["make"]
    assert job["strategy"]["matrix"]["target"] == ["test-full", "soak"]
