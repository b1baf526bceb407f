"""Chromium puts every form of the console through the checks of `form_table.py`, against a cluster of real processes.

TRILITH_FORMS selects rows and cases of a table by their names.
"""

import os
import subprocess
from pathlib import Path

import msgspec
import pytest

from chaos.harness.processes import ClusterProcesses
from cluster.config import S3Config
from cluster.local.create import ClusterOptions
from cluster.oidc import OidcConfig
from tests.api.protocols.iam.issuer import running_issuer
from tests.clients.environments import environment
from tests.folders import short_folder
from tests.long_timeouts import init_cluster

HERE = Path(__file__).parent


def new_cluster(folder, issuer):
    """A cluster with websites, and with two clients of one issuer."""
    roles = ClusterProcesses(init_cluster(folder, ClusterOptions(members=1, apis=1)))
    oidc = (
        OidcConfig(issuer=issuer.url, audiences=("one",), client_id="one", policy_claim="policy", label="First client"),
        OidcConfig(issuer=issuer.url, audiences=("two",), client_id="two", roles=("admins",), label="Second client"),
    )
    roles.configure(msgspec.structs.replace(roles.config, s3=S3Config(websites=("*.sites.example",)), oidc=oidc))
    return roles


@pytest.mark.clients
@pytest.mark.parametrize("table", sorted(file.stem for file in HERE.glob("forms_of_*.py")))
def test_a_form_saves_what_it_shows_once_and_keeps_the_rest(table, tmp_path, monkeypatch):
    python = environment("console", HERE / "requirements.txt")
    monkeypatch.setenv("TRILITH_BACKUPS", str(tmp_path))
    with short_folder() as folder, running_issuer() as issuer, new_cluster(folder / "c", issuer) as roles:
        access, url = roles.access(), f"http://{roles.config.api[0].operator_listen}"
        keys = {"AWS_ACCESS_KEY_ID": access.access_key, "AWS_SECRET_ACCESS_KEY": access.secret_key}
        line = [python, HERE / "form_table.py", url, table, *os.environ.get("TRILITH_FORMS", "").split()]
        subprocess.run(line, env=os.environ | keys, timeout=1800, check=True)
