"""The real `mc idp` changes the providers of a running `trilith server`."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from cluster.local.endpoints import ENDPOINTS_FILE, read_endpoints
from tests.api.protocols.iam.issuer import running_issuer, token_of
from tests.clients.environments import program
from tests.clients.slapd import SUFFIX, Slapd
from tests.driver import Http
from tests.folders import short_folder
from tests.polling import block_until
from trilith._client.settings import ConnectionSettings

pytestmark = pytest.mark.clients


@pytest.fixture
def url():
    root = {"MINIO_ROOT_USER": "shop", "MINIO_ROOT_PASSWORD": "long-secret"}
    line = [Path(sys.executable).with_name("trilith"), "server", "--address", "127.0.0.1:0"]
    with short_folder() as folder, subprocess.Popen([*line, folder], env=os.environ | root) as process:
        try:
            block_until((folder / ENDPOINTS_FILE).exists)
            yield read_endpoints(folder).object
        finally:
            process.terminate()


def test_providers_are_added_shown_disabled_and_removed(url, tmp_path):
    def mc(words, code=0):
        variables = {"HOME": str(tmp_path), "MC_HOST_here": url.replace("//", "//shop:long-secret@")}
        line = [program("mc"), "--json", *words.split()]
        done = subprocess.run(line, env=os.environ | variables, capture_output=True, text=True, check=False)
        assert done.returncode == code, done
        return done.stdout

    def signs_in():
        query = f"Action=AssumeRoleWithWebIdentity&Version=2011-06-15&WebIdentityToken={token_of(issuer.url, aud='ci')}"
        return Http(ConnectionSettings(url, "shop", "long-secret"))("POST", f"/?{query}", key=False).status == 200

    with running_issuer() as issuer, Slapd(tmp_path) as slapd:
        keys = f"config_url={issuer.url}.well-known/openid-configuration client_id=ci client_secret=hush"
        for code in (0, 1):
            mc(f"idp openid add here jobs {keys} role_policy=readonly", code)
        assert signs_in()
        assert json.loads(mc("idp openid ls here"))[1]["roleARN"] == "arn:minio:iam:::role/Wk_gg1nH-XOA5AjHF-9CyGk5zYY"
        assert "hush" not in mc("idp openid info here jobs")
        mc("idp openid disable here jobs")
        mc("idp openid update here jobs display_name=Jobs")
        assert not signs_in()
        for code in (0, 1):
            mc("idp openid rm here jobs", code)
        line = (
            f"idp ldap add here server_addr=127.0.0.1:{slapd.port} tls_skip_verify=on user_dn_search_base_dn={SUFFIX}"
        )
        assert "would not work" in mc(f"{line} lookup_bind_dn=cn=admin,{SUFFIX} lookup_bind_password=wrong", 1)
        mc(line)
        mc("idp ldap policy attach here readwrite --user ann")
        mc("idp ldap accesskey create here ann --access-key annkey --secret-key long-enough")
        assert Http(ConnectionSettings(url, "annkey", "long-enough")).s3("PUT", "/files").status == 200
        mc(f"admin config set here notify_redis address=127.0.0.1:{slapd.third_port} key=events")
        assert json.loads(mc("admin info here"))["info"]["sqsARN"] == ["arn:minio:sqs::_:redis"]
