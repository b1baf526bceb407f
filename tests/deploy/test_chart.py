"""The Helm chart on a real API server, with each of its commands inside the image (see `kubernetes`)."""

import gzip
import json
import os
import time

import httpx2
import pytest

import trilith
from tests.clients.scenarios.steps import KEYS
from tests.deploy import traefik
from tests.deploy.debian import ROOT
from tests.deploy.engine import WAIT_S, s3_client
from tests.deploy.kubernetes import Kubelet, Namespace, control_plane
from tests.folders import short_folder
from tests.manual import runs, steps, words
from tests.polling import block_until
from tests.seeded import random_bytes
from tests.stored.releases import RELEASES, extract_source

pytestmark = pytest.mark.skipif(os.getuid() != 0, reason="the volumes of pods belong to root")

CHART = ROOT / "cluster" / "helm"
PAGE = "docs/run/containers.md"
PODS = [f"trilith-{number}" for number in range(3)]
BODY = random_bytes(200_000)


@pytest.fixture(scope="module")
def server(module_engine):
    with short_folder() as folder, control_plane(folder) as api:
        default = {"storageclass.kubernetes.io/is-default-class": "true"}
        for metadata, grows in (({"name": "growing", "annotations": default}, True), ({"name": "fixed"}, False)):
            body = {"metadata": metadata, "provisioner": "test", "allowVolumeExpansion": grows}
            api.post("/apis/storage.k8s.io/v1/storageclasses", json=body).raise_for_status()
        yield api, folder / "config"


@pytest.fixture
def namespace(server, folder):
    return Namespace(*server, folder.name.encode().hex())


@pytest.fixture
def kubelet(namespace, engine, folder, image):
    with Kubelet(namespace, engine, folder, {f"trilith:{trilith.__version__}": image}).running() as running:
        yield running


def deploy(namespace, kubelet, *options, chart=CHART):
    """Install or upgrade the chart, and wait until all pods are current and ready. Returns Helm's notes."""
    notes = namespace.helm("upgrade", "--install", f"--timeout={WAIT_S}s", "trilith", chart, *options)
    kubelet.wait(lambda: is_rolled_out(namespace))
    return notes


def is_rolled_out(namespace):
    found = namespace.get("statefulsets/trilith", "apis/apps/v1")
    counts = {found["status"].get(name) for name in ("updatedReplicas", "readyReplicas")}
    is_seen = found["status"].get("observedGeneration") == found["metadata"]["generation"]
    return is_seen and counts == {found["spec"]["replicas"]}


def client(kubelet, pod):
    key = kubelet.containers[pod].run("cat", "/data/store/credentials.json")
    return s3_client(kubelet.containers[pod].url(), **json.loads(key))


def sizes(namespace):
    """The size for new volumes, and then the size of each claim."""
    templates = namespace.get("statefulsets/trilith", "apis/apps/v1")["spec"]["volumeClaimTemplates"]
    claims = namespace.get("persistentvolumeclaims")["items"]
    return [claim["spec"]["resources"]["requests"]["storage"] for claim in templates + claims]


def rendered(namespace, *options):
    """The chart's objects by their kinds, after the API server has accepted them without a warning."""
    text = namespace.helm("template", "store", CHART, *options)
    assert namespace.helm("template", "store", CHART, *options) == text
    checked = namespace.kubectl("apply", "--dry-run=server", "--warnings-as-errors", "-ojson", "-f-", given=text)
    return {one["kind"]: one for one in json.loads(checked)["items"]}


def pod_of(found):
    return found["spec"]["template"]["spec"]


@runs(PAGE, "Kubernetes", "Expand the volumes")
def test_the_default_values_make_a_cluster_that_grows_its_volumes_and_keeps_two_pods(namespace, kubelet, image):
    def follow(step):
        notes = namespace.helm(*words(step.command, {"cluster/helm": CHART, "REGISTRY": "registry.test"})[1:])
        kubelet.wait(lambda: is_rolled_out(namespace))
        return notes

    push, install, upgrade, _logs = steps(PAGE, "Kubernetes", "Expand the volumes")
    kubelet.images[push.command.split()[-1].replace("REGISTRY", "registry.test")] = image
    notes = follow(install)
    commands = [line.partition(" exec ")[2].split() for line in notes.splitlines() if " exec " in line]
    assert commands
    for pod, _, *command in commands:
        kubelet.containers[pod].retry(*command)
    client(kubelet, PODS[0]).put_object(Bucket="default", Key="key", Body=BODY)

    before = namespace.get("secrets/trilith-join"), [kubelet.containers[pod].name for pod in PODS]
    assert "New volumes get 200Gi" in follow(upgrade)
    assert sizes(namespace) == ["200Gi"] * 4
    namespace.helm("rollback", "trilith")
    kubelet.wait(lambda: is_rolled_out(namespace))
    assert sizes(namespace) == ["100Gi", *["200Gi"] * 3]
    assert (namespace.get("secrets/trilith-join"), [kubelet.containers[pod].name for pod in PODS]) == before

    def evict(pod):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        return namespace.send("POST", f"pods/{pod}/eviction", eviction).is_success

    kubelet.held.add(PODS[0])
    kubelet.wait(lambda: evict(PODS[0]))
    kubelet.wait(lambda: namespace.get("pods?fieldSelector=status.phase=Pending")["items"])
    assert not evict(PODS[1])
    leaving = kubelet.containers[PODS[1]]
    leaving.retry("curl", "--fail", "http://127.0.0.1:9000/minio/health/cluster")
    namespace.send("DELETE", f"pods/{PODS[1]}").raise_for_status()  # as a rolling update does, despite the budget
    leaving.retry("sh", "-c", "grep -x sleep /proc/*/comm")  # its hook waits
    client(kubelet, PODS[2]).put_object(Bucket="default", Key="later", Body=BODY)
    kubelet.held.clear()
    kubelet.wait(lambda: kubelet.containers[PODS[1]] is not leaving and len(kubelet.ready) == 3)
    for key in ("key", "later"):
        assert client(kubelet, PODS[0]).get_object(Bucket="default", Key=key)["Body"].read() == BODY


@pytest.mark.sample("0.2.0", rest="soak")
@pytest.mark.parametrize(("release", "user"), [(RELEASES[3], 1000), (RELEASES[-1], None)], ids=["0.2.0", "last"])
def test_an_earlier_installation_keeps_its_user_and_its_objects(namespace, kubelet, engine, tmp_path, release, user):
    """The chart of 0.2.0 is the last one that names a user."""
    extract_source(release.commit, tmp_path)
    kubelet.images[f"trilith:{release.version}"] = engine.image(checkout=tmp_path)
    namespace.kubectl("create", "secret", "generic", "own", f"--from-literal=secret={random_bytes(32).hex()}")
    deploy(namespace, kubelet, "--set=existingSecret=own", chart=tmp_path / "cluster" / "helm")
    kubelet.containers[PODS[0]].retry("trilith", "put", "-", "default/key", given=BODY.hex())
    if release != RELEASES[-1]:  # the upgrade step of the changelog for older releases
        namespace.kubectl("scale", "statefulset/trilith", "--replicas=0")
        kubelet.wait(lambda: not any(namespace.send("GET", f"pods/{pod}").is_success for pod in PODS))
        deploy(namespace, kubelet, "--reuse-values")
    deploy(namespace, kubelet, "--reuse-values", "--set=storage.size=1Ti")
    assert sizes(namespace) == ["1Ti"] * 4
    for pod in PODS:
        assert namespace.get(f"pods/{pod}")["spec"]["securityContext"].get("runAsUser") == user
        assert trilith.__version__ in kubelet.containers[pod].run("trilith", "--version")
        assert kubelet.containers[pod].run("trilith", "cat", "default/key") == BODY.hex()


def test_a_pod_of_any_user_takes_settings_and_keeps_a_volume_that_cannot_grow(namespace, kubelet):
    ids = '--set-json=podSecurityContext={"runAsUser": 1000650000, "fsGroup": 1000650000}'
    values = "--set=replicas=1,storage.className=fixed"
    deploy(namespace, kubelet, ids, values, "--set-literal=settings=copies = 1", "--set-literal=apply=[bucket.photos]")
    kubelet.containers[PODS[0]].retry("trilith", "put", "-", "photos/key", given=BODY.hex())
    settings = '--set-literal=settings=copies = 1\n[s3]\nregion = "eu-west-1"'
    deploy(namespace, kubelet, values, settings, "--set=storage.size=200Gi")
    assert sizes(namespace) == ["200Gi", "100Gi"]
    assert "data-trilith-0 stays at 100Gi" in kubelet.containers["job"].logs()
    pod = kubelet.containers[PODS[0]]
    assert pod.run("id", "-u") == "1000650000\n"
    assert "eu-west-1" in pod.run("cat", "/data/store/cluster.toml")
    assert pod.run("trilith", "cat", "photos/key") == BODY.hex()


@runs(PAGE, "Ingress with Traefik")
def test_a_slow_upload_odd_keys_and_gzip_pass_through_traefik(namespace, kubelet, folder, monkeypatch):
    traefik.install_resources(namespace)
    trust = traefik.create_tls_secret(namespace, folder, "tls")
    values = "--set=replicas=1,ingress.enabled=true,ingress.host=localhost,ingress.tlsSecret=tls"
    assert "traefik-k3s.yaml" in deploy(namespace, kubelet, values, "--set-literal=settings=copies = 1")
    pod = kubelet.containers[PODS[0]]
    monkeypatch.setenv("AWS_CA_BUNDLE", str(folder / "fullchain.pem"))

    def slowly():
        for _ in range(68):  # longer than Traefik's default for a whole request
            yield BODY
            time.sleep(1)

    with (
        traefik.running(namespace, pod, folder) as (plain, secure),
        httpx2.Client(verify=trust, trust_env=False, timeout=WAIT_S) as http,
    ):
        block_until(lambda: http.get(f"{secure}/minio/health/ready").is_success, retried=(httpx2.TransportError,))
        assert http.get(f"{plain}/minio/health/ready").status_code == 404
        s3 = s3_client(secure, **json.loads(pod.run("cat", "/data/store/credentials.json")))

        def link(action, key):
            return s3.generate_presigned_url(action, {"Bucket": "default", "Key": key})

        keys = {*KEYS, "a//b", "/leading", "trailing/", "../up", "%2F", "back\\slash", "semi;colon", "new\nline"}
        for key in keys:
            s3.put_object(Bucket="default", Key=key, Body=key.encode())
            assert s3.get_object(Bucket="default", Key=key)["Body"].read() == key.encode()
        assert {one["Key"] for one in s3.list_objects_v2(Bucket="default")["Contents"]} == keys
        assert http.get(link("get_object", "a//b")).text == "a//b"

        s3.put_object(Bucket="default", Key="packed", Body=(packed := gzip.compress(BODY)), ContentEncoding="gzip")
        del http.headers["accept-encoding"]
        with http.stream("GET", link("get_object", "packed")) as response:
            assert b"".join(response.iter_raw()) == packed

        length = {"content-length": str(68 * len(BODY))}
        assert http.put(link("put_object", "slow"), content=slowly(), headers=length).status_code == 200
        assert s3.get_object(Bucket="default", Key="slow")["Body"].read() == 68 * BODY


def test_kubernetes_accepts_the_other_values(namespace):
    options = (
        "--set=imagePullSecrets[0].name=registry,requireZones=true,nodeSelector.a=b,existingSecret=known",
        "--set=replicas=5,ingress.enabled=true,ingress.tlsSecret=tls,storage.className=ssd",
    )
    namespace.helm("lint", "--strict", CHART, *options)
    found = rendered(namespace, *options)
    hosts, job = pod_of(found["StatefulSet"]), pod_of(found["Job"])
    assert hosts["imagePullSecrets"] == job["imagePullSecrets"] == [{"name": "registry"}]
    [spread] = hosts["topologySpreadConstraints"]
    assert (spread["topologyKey"], spread["whenUnsatisfiable"]) == ("topology.kubernetes.io/zone", "DoNotSchedule")
    assert spread["labelSelector"] == found["StatefulSet"]["spec"]["selector"]
    assert found["Ingress"]["metadata"]["annotations"]["nginx.ingress.kubernetes.io/proxy-body-size"] == "0"


@pytest.mark.parametrize(
    ("option", "ids"), [("--set=spread=false", {"fsGroup"}), ("--api-versions=security.openshift.io/v1", set())]
)
def test_the_chart_names_no_user_and_on_openshift_no_group(namespace, option, ids):
    found = rendered(namespace, option)
    for kind in ("StatefulSet", "Job"):
        assert pod_of(found[kind])["securityContext"].keys() & {"runAsUser", "runAsGroup", "fsGroup"} == ids


@pytest.mark.parametrize(
    ("value", "limit"),
    [
        ("resources=null", "2Gi"),
        ("resources.requests.memory=512Mi", "2Gi"),
        ("resources.requests.memory=2.5Gi", "2560Mi"),
        ("resources.requests.memory=8000000000", "8G"),
        ("resources.limits.cpu=2", "2Gi"),
        ("resources.limits.memory=1Gi", "1Gi"),
    ],
)
def test_the_memory_limit_is_never_below_the_request(namespace, value, limit):
    [container] = pod_of(rendered(namespace, f"--set={value}")["StatefulSet"])["containers"]
    assert container["resources"]["limits"]["memory"] == limit
