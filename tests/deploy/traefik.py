"""A real Traefik as the ingress controller of a namespace, with the arguments of the manual."""

import json
import os
import ssl
import subprocess
from contextlib import contextmanager
from pathlib import Path

import yaml

from cluster.ports import free_loopback_ports
from tests.clients.environments import program
from tests.clients.proxies import make_certificate
from tests.deploy.debian import ROOT
from tests.deploy.engine import Container
from tests.deploy.kubernetes import Namespace
from tests.manual import steps, words

_KINDS = (
    *("IngressRoute", "IngressRouteTCP", "IngressRouteUDP", "Middleware", "MiddlewareTCP"),
    *("ServersTransport", "ServersTransportTCP", "TLSOption", "TLSStore", "TraefikService"),
)
_GROUPS = dict.fromkeys(_KINDS, ("traefik.io", "v1alpha1")) | {"HelmChartConfig": ("helm.cattle.io", "v1")}


def install_resources(namespace: Namespace) -> None:
    """Define the custom resources of Traefik and k3s, without their schemas. Traefik starts only if all exist."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    definitions = [
        {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": f"{kind.lower()}s.{group}"},
            "spec": {
                "group": group,
                "scope": "Namespaced",
                "names": {"kind": kind, "plural": f"{kind.lower()}s"},
                "versions": [{"name": version, "served": True, "storage": True, "schema": schema}],
            },
        }
        for kind, (group, version) in _GROUPS.items()
    ]
    namespace.kubectl("apply", "-f-", given="".join(map(json.dumps, definitions)))
    namespace.kubectl("wait", "--for=condition=established", "--timeout=10m", "crd", "--all")


def create_tls_secret(namespace: Namespace, folder: Path, name: str) -> ssl.SSLContext:
    """Store a certificate for localhost in a Secret and in `fullchain.pem`, and return a context that trusts it."""
    make_certificate(folder)
    namespace.kubectl("create", "secret", "tls", name, f"--cert={folder}/fullchain.pem", f"--key={folder}/privkey.pem")
    return ssl.create_default_context(cafile=folder / "fullchain.pem")


@contextmanager
def running(namespace: Namespace, pod: Container, folder: Path):
    """Yields Traefik's URLs for HTTP and HTTPS. The chart's Service leads to `pod`."""
    [network] = pod.inspect()["NetworkSettings"]["Networks"].values()
    endpoints = {
        "metadata": {"name": "trilith", "labels": {"kubernetes.io/service-name": "trilith"}},
        "addressType": "IPv4",
        "ports": [{"name": "objects", "port": 9000}],
        "endpoints": [{"addresses": [network["IPAddress"]], "conditions": {"ready": True, "serving": True}}],
    }
    namespace.send("POST", "endpointslices", endpoints, "apis/discovery.k8s.io/v1").raise_for_status()

    [step] = steps("docs/run/containers.md", "Ingress with Traefik")
    apply = words(step.command, {"docs/": f"{ROOT}/docs/"})[1:]
    example = json.loads(namespace.kubectl("--namespace=kube-system", *apply, "--output=json"))
    plain, secure = free_loopback_ports(2)
    line = [program("traefik"), "--global.checkNewVersion=false", "--global.sendAnonymousUsage=false"]
    line += [f"--entryPoints.web.address=127.0.0.1:{plain}", f"--entryPoints.websecure.address=127.0.0.1:{secure}"]
    line += ["--entryPoints.websecure.http.tls=true"]
    line += [f"--providers.{name}.namespaces={namespace.name}" for name in ("kubernetesIngress", "kubernetesCRD")]
    line += yaml.safe_load(example["spec"]["valuesContent"])["additionalArguments"]
    variables = {"KUBECONFIG": str(namespace.config), "HOME": str(folder), "PATH": os.environ["PATH"]}
    with subprocess.Popen(line, env=variables, cwd=folder) as process:
        try:
            yield f"http://localhost:{plain}", f"https://localhost:{secure}"
        finally:
            process.kill()
