"""The Helm chart: Helm accepts it, and Kubernetes its manifests. They name what the product has."""

import base64
import importlib
import json
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner

from api.cli.hosts.host import host, read_hosts
from api.cli.main import main
from tests.clients.environments import environment

pytestmark = pytest.mark.clients

CHART = Path(__file__).resolve().parents[2] / "cluster" / "helm"

_AS_JSON = "import json, sys, yaml; json.dump([one for one in yaml.safe_load_all(sys.stdin) if one], sys.stdout)"


def run(program: str, *arguments: str, given: str | None = None) -> str:
    """Run a program of the environment, and return its output."""
    line = [environment("helm").with_name(program), *arguments]
    done = subprocess.run(line, input=given, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize(
    "options",
    [
        (),
        ("--set", "imagePullSecrets[0].name=registry,requireZones=true"),
        ("--set", "replicas=5,ingress.enabled=true,ingress.tlsSecret=tls,storage.className=ssd"),
        ("--set", "existingSecret=known,spread=false", "--set-json", 'nodeSelector={"a":"b"}'),
    ],
)
def test_kubernetes_accepts_what_the_chart_makes(tmp_path: Path, options: tuple[str, ...]) -> None:
    run("helm", "lint", "--strict", str(CHART), *options)
    made = run("helm", "template", "store", str(CHART), *options)
    (tmp_path / "made.yaml").write_text(made)
    run("kubernetes-validate", "--strict", "--kubernetes-version", "1.37", str(tmp_path / "made.yaml"))


def test_the_pods_run_a_command_that_exists_with_the_names_of_all_of_them(tmp_path: Path) -> None:
    made = json.loads(run("python", "-c", _AS_JSON, given=run("helm", "template", "store", str(CHART))))
    found = {(one["kind"], one["metadata"]["name"]): one for one in made}
    pods = found["StatefulSet", "store-trilith"]["spec"]
    (tmp_path / "hosts").write_text(found["ConfigMap", "store-trilith"]["data"]["hosts"])
    domain = found["Service", pods["serviceName"]]["metadata"]["name"]
    assert read_hosts(str(tmp_path / "hosts")) == [f"store-trilith-{n}.{domain}" for n in range(pods["replicas"])]
    [container] = pods["template"]["spec"]["containers"]
    command, folder, *options = container["args"]
    assert command == host.name
    variables = {"TRILITH_HOSTS": "./missing", "TRILITH_SECRET_FILE": str(tmp_path / "hosts")}
    assert variables.keys() < {variable["name"] for variable in container["env"]}
    done = CliRunner(env=variables).invoke(main, ["autojoin", str(tmp_path / folder.strip("/")), *options])
    assert "BadHosts" in done.output, "the options are known, and the list was read"


def test_all_pods_can_pull_the_image_and_the_hosts_spread_over_zones() -> None:
    text = run("helm", "template", "store", str(CHART), "--set", "imagePullSecrets[0].name=registry")
    made = {one["kind"]: one for one in json.loads(run("python", "-c", _AS_JSON, given=text))}
    hosts, job = (made[kind]["spec"]["template"]["spec"] for kind in ("StatefulSet", "Job"))
    assert hosts["imagePullSecrets"] == job["imagePullSecrets"] == [{"name": "registry"}]
    [spread] = hosts["topologySpreadConstraints"]
    assert (spread["topologyKey"], spread["whenUnsatisfiable"]) == ("topology.kubernetes.io/zone", "ScheduleAnyway")
    assert spread["labelSelector"] == made["StatefulSet"]["spec"]["selector"]


def test_each_rendering_is_the_same_and_has_the_settings_and_the_probe_for_reads(tmp_path: Path) -> None:
    (tmp_path / "settings").write_text(settings := '[s3]\ntrusted_proxies = ["10.0.0.0/8"]\n')
    line = (
        "template",
        "store",
        str(CHART),
        "--set",
        "ingress.enabled=true",
        f"--set-file=settings={tmp_path}/settings",
        "--set-literal=apply=[bucket.photos]",
    )
    text = run("helm", *line)
    assert run("helm", *line) == text
    found = {one["kind"]: one for one in json.loads(run("python", "-c", _AS_JSON, given=text))}
    assert base64.b64decode(found["Secret"]["data"]["settings.toml"]).decode() == settings
    assert found["Ingress"]["metadata"]["annotations"]["nginx.ingress.kubernetes.io/proxy-body-size"] == "0"
    pod, job = (found[kind]["spec"]["template"]["spec"] for kind in ("StatefulSet", "Job"))
    assert pod["containers"][0]["readinessProbe"]["httpGet"]["path"] == "/minio/health/cluster/read"
    assert base64.b64decode(found["Secret"]["data"]["apply.toml"]) == b"[bucket.photos]"
    assert {"name": "TRILITH_APPLY", "value": "/etc/trilith/settings/apply.toml"} in pod["containers"][0]["env"]
    *_, module, secret = job["containers"][0]["command"]
    assert importlib.import_module(module).create_secret
    assert {"name": "secret", "secret": {"secretName": secret}} in pod["volumes"]
