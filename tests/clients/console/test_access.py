"""Chromium uses groups, administrators and an issuer, with three API processes behind one port: runs `access.py`."""

import os
import subprocess
import tempfile
from pathlib import Path

import msgspec
import pytest

from chaos.harness.processes import ClusterProcesses
from cluster.config import S3Config
from cluster.local.create import ClusterOptions
from cluster.oidc import OidcConfig
from tests.api.protocols.iam.issuer import running_issuer
from tests.clients.environments import environment
from tests.clients.slapd import PASSWORD, Slapd

HERE = Path(__file__).parent


def visit(*arguments, **sections) -> None:
    python = environment("console", HERE / "requirements.txt")
    with tempfile.TemporaryDirectory(prefix="trilith-test-") as folder:
        roles = ClusterProcesses(Path(folder, "c"), ClusterOptions(members=1, apis=3))
        roles.configure(msgspec.structs.replace(roles.config, **sections))
        with roles:
            access = roles.access()
            done = subprocess.run(
                [python, HERE / "access.py", f"http://{roles.config.api[0].operator_listen}", *arguments],
                env=os.environ | {"AWS_ACCESS_KEY_ID": access.access_key, "AWS_SECRET_ACCESS_KEY": access.secret_key},
                capture_output=True,
                text=True,
                timeout=900,
                check=False,
            )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.clients
def test_a_browser_manages_access_and_signs_in_by_an_issuer() -> None:
    with running_issuer() as issuer:
        issuer.claims = {"sub": "17", "email": "ann@example.com", "groups": ["storage"]}
        section = OidcConfig(
            issuer=issuer.url, audiences=("files",), client_id="files", roles=("admins",), label="Example Login"
        )
        visit(oidc=(section,))


@pytest.mark.clients
def test_a_browser_signs_in_by_ldap_and_by_a_claim(tmp_path) -> None:
    with Slapd(tmp_path) as slapd, running_issuer() as issuer:
        issuer.claims = {"sub": "17", "email": "ann@example.com", "policy": "readwrite"}
        as_minio = {"policy_claim": "policy", "redirect_url": "../oauth_callback", "label": "Example Login"}
        section = OidcConfig(issuer=issuer.url, audiences=("files",), client_id="files", **as_minio)
        visit("bob", PASSWORD, ldap=slapd.config(), oidc=(section,), s3=S3Config(like_minio=True))
