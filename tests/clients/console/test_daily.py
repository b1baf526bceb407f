"""Chromium does daily work with files (`daily.py`), and visits every page by keyboard (`everywhere.py`).

TRILITH_PLACES selects the pages to visit, by their addresses after `#/`.
"""

import os
import subprocess
from contextlib import contextmanager
from pathlib import Path

import msgspec
import pytest

from chaos.harness.local_cluster import BACKUP_PASSWORD_ENV
from chaos.harness.processes import ClusterOptions, ClusterProcesses
from cluster.oidc import OidcConfig
from tests.api.protocols.iam.issuer import running_issuer
from tests.clients.environments import environment
from tests.clients.slapd import PASSWORD, Slapd, group
from tests.folders import short_folder

HERE = Path(__file__).parent

pytestmark = pytest.mark.clients


@contextmanager
def running(**sections):
    """Start a cluster, and yield a function that runs a script of this folder against it."""
    python = environment("console", HERE / "requirements.txt")
    with short_folder() as folder:
        roles = ClusterProcesses(folder / "c", ClusterOptions(members=1, apis=1))
        roles.configure(msgspec.structs.replace(roles.config, **sections))
        with roles:
            access = roles.access()
            variables = {
                "AWS_ACCESS_KEY_ID": access.access_key,
                "AWS_SECRET_ACCESS_KEY": access.secret_key,
                "OBJECT_URL": access.endpoint,
                "OPERATOR_URL": f"http://{roles.config.api[0].operator_listen}",
            }

            def run(script, *arguments):
                line, env = [python, HERE / script, *arguments], os.environ | variables | BACKUP_PASSWORD_ENV
                done = subprocess.run(line, env=env, stderr=subprocess.PIPE, text=True, timeout=1800, check=False)
                assert done.returncode == 0, done.stderr

            yield run


@pytest.fixture(scope="module")
def run():
    with running() as function:
        yield function


@pytest.mark.parametrize(
    "scenario",
    [
        "suspended_versioning",
        "all_but_some",
        "all_results_but_one",
        "delete_after_a_failure",
        "downloads",
        "share_without_the_object_port",
        "find_a_file",
        "restore_a_folder",
        "accents",
        "give_one_folder",
        "folders_of_a_group",
        "way_to_a_home_folder",
        "sign_out",
    ],
)
def test_the_console_does_what_it_says_with_files(run, scenario):
    run("daily.py", scenario)


def test_people_from_ldap_and_from_an_issuer_upload_and_share(tmp_path):
    with Slapd(tmp_path) as slapd, running_issuer() as issuer:
        issuer.claims = {"sub": "17", "preferred_username": "olga", "policy": "Home"}
        oidc = OidcConfig(
            issuer=issuer.url, audiences=("files",), client_id="files", policy_claim="policy", label="Example Login"
        )
        with running(ldap=slapd.config(policies={group("staff"): ["AmazonS3FullAccess"]}), oidc=(oidc,)) as run:
            run("daily.py", "external_sign_ins", PASSWORD)


@pytest.mark.parametrize("style", ["desktop", "phone"])
def test_every_page_and_dialog_is_accessible_and_works_by_keyboard(style, tmp_path):
    with running() as run:
        run("everywhere.py", style, tmp_path, *os.environ.get("TRILITH_PLACES", "").split())
