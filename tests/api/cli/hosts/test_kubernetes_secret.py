"""The job of the Helm chart, against a scripted API server of Kubernetes."""

import json

import pytest

from api.cli.hosts.kubernetes_secret import create_secret
from api.cli.hosts.shared_secret import read_secret
from tests.api.client.http_script import answering, scripted
from tests.cluster.outside_server import server  # noqa: F401 - a fixture


@pytest.mark.parametrize(("status", "fails"), [(201, False), (409, False), (403, True)])
def test_the_secret_is_created_and_one_that_exists_is_left_alone(server, tmp_path, status, fails):  # noqa: F811
    (tmp_path / "root.pem").rename(tmp_path / "ca.crt")
    (tmp_path / "namespace").write_text("stores")
    (tmp_path / "token").write_text("abc\n")
    with scripted(answering(status, b"why"), tls=server) as script:
        reason = create_secret("join", "localhost", script.port, tmp_path)
    assert reason == ("Kubernetes refused to create the secret join: 403 b'why'" if fails else None)
    [seen] = script.seen
    assert seen.head.startswith(b"POST /api/v1/namespaces/stores/secrets ")
    assert seen.header("authorization") == "Bearer abc"
    (tmp_path / "secret").write_text(json.loads(seen.body)["stringData"]["secret"])
    assert read_secret(tmp_path / "secret")
