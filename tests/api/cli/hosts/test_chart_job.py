"""The job of the Helm chart, against a scripted API server of Kubernetes."""

import json
from contextlib import nullcontext

import click
import pytest

from api.cli.hosts.chart_job import KubernetesClient, create_pod_auth_secret, parse_kubernetes_quantity
from api.host.joining.shared_secret import read_secret
from tests.api.client.http_script import answering, scripted
from tests.cluster.outside_server import server  # noqa: F401 - a fixture


@pytest.mark.parametrize(("status", "fails"), [(201, False), (409, False), (403, True)])
def test_the_secret_is_created_and_one_that_exists_is_left_alone(server, tmp_path, status, fails):  # noqa: F811
    (tmp_path / "root.pem").rename(tmp_path / "ca.crt")
    (tmp_path / "namespace").write_text("stores")
    (tmp_path / "token").write_text("abc\n")
    outcome = pytest.raises(click.ClickException, match=r"refused POST .*why") if fails else nullcontext()
    with scripted(answering(status, b'{"message": "why"}'), tls=server) as script, outcome:
        create_pod_auth_secret(KubernetesClient("localhost", script.port, tmp_path), "join")
    [seen] = script.seen
    assert seen.head.startswith(b"POST /api/v1/namespaces/stores/secrets ")
    assert seen.header("authorization") == "Bearer abc"
    (tmp_path / "secret").write_text(json.loads(seen.body)["stringData"]["secret"])
    assert read_secret(tmp_path / "secret")


def test_sizes_are_compared_by_their_values():
    assert parse_kubernetes_quantity("1536Gi") == parse_kubernetes_quantity("1.5Ti") == 3 << 39
    assert (
        parse_kubernetes_quantity("100G")
        == parse_kubernetes_quantity("1e+11")
        == parse_kubernetes_quantity("100000000k")
        == 10**11
    )
    for wrong in ("100GB", "", "0", "-1Gi"):
        with pytest.raises(click.UsageError):
            parse_kubernetes_quantity(wrong)
