"""The Helm chart's job, which performs the steps that depend on the existing Kubernetes resources.

A template cannot do this work, because Argo CD and `helm template` render without access to Kubernetes. Each step is
idempotent.
"""

import http.client
import json
import os
import re
import secrets
import time
from contextlib import closing
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any

import click

from api.cli.output import print_message
from cluster.outside_tls import outbound_tls_context

_ACCOUNT_FOLDER = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_TIMEOUT_S = 30.0

_UNITS = {"": Decimal(1), "m": Decimal("0.001")}
_UNITS |= {letter: Decimal(1000**power) for power, letter in enumerate("kMGTPE", 1)}
_UNITS |= {f"{letter}i": Decimal(1024**power) for power, letter in enumerate("KMGTPE", 1)}
_QUANTITY = re.compile(rf"([0-9]*\.?[0-9]+(?:[eE]\+?[0-9]{{1,2}})?)({'|'.join(_UNITS)})")


@click.command()
@click.argument("name")
@click.option("--replicas", type=int, required=True, help="The number of pods.")
@click.option("--size", required=True, help="The size of each pod's volume, such as 100Gi.")
@click.option("--secret", help="Create a Kubernetes secret with this name for the pods, unless it exists.")
def chart_job(name: str, replicas: int, size: str, secret: str | None) -> None:
    """Prepare the StatefulSet NAME for an installation or an upgrade. The Helm chart runs this in a pod."""
    if not (host := os.environ.get("KUBERNETES_SERVICE_HOST")):
        raise click.UsageError("this command runs only in a Kubernetes pod")
    server = KubernetesClient(host, int(os.environ["KUBERNETES_SERVICE_PORT"]), _ACCOUNT_FOLDER)
    if secret:
        create_pod_auth_secret(server, secret)
    for number in range(replicas):
        _expand_volume_claim(server, f"data-{name}-{number}", size)
    _delete_statefulset_if_resized(server, name, size)


@dataclass(frozen=True)
class KubernetesClient:
    """A client of the Kubernetes API server. It authenticates with the service account files in the folder
    `account`."""

    host: str
    port: int
    account: Path

    def call(self, method: str, path: str, body: object = None, *, expected: tuple[int, ...] = ()) -> tuple[int, Any]:
        """Send a request, and return the response's status and JSON body. `{}` in the path is replaced with the
        account's namespace.

        Raises OSError if the request cannot be sent, and ClickException for an error status that is not in `expected`.
        """
        namespace, token = ((self.account / file).read_text("ascii").strip() for file in ("namespace", "token"))
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers, path = {"authorization": f"Bearer {token}", "content-type": kind}, path.format(namespace)
        context = outbound_tls_context(str(self.account / "ca.crt"))
        connection = http.client.HTTPSConnection(self.host, self.port, timeout=_TIMEOUT_S, context=context)
        with closing(connection):
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            if response.status >= 300 and response.status not in expected:
                raise click.ClickException(f"Kubernetes refused {method} {path}: {response.read(1000)!r}")
            return response.status, json.load(response)


def create_pod_auth_secret(server: KubernetesClient, name: str) -> None:
    """Create the Kubernetes secret with which the pods authenticate each other, unless it exists."""
    body = {"metadata": {"name": name}, "stringData": {"secret": secrets.token_hex(32)}}
    server.call("POST", "/api/v1/namespaces/{}/secrets", body, expected=(409,))


def parse_kubernetes_quantity(size: str) -> Decimal:
    """Convert a Kubernetes quantity such as 100Gi to bytes. Raises UsageError if it is malformed or zero."""
    if not (found := _QUANTITY.fullmatch(size)) or not Decimal(found[1]):
        raise click.UsageError(f"storage.size is {size!r}; it must be like 100Gi")
    return Decimal(found[1]) * _UNITS[found[2]]


def _expand_volume_claim(server: KubernetesClient, name: str, size: str) -> None:
    path = f"/api/v1/namespaces/{{}}/persistentvolumeclaims/{name}"
    status, claim = server.call("GET", path, expected=(404,))
    if status != 404 and parse_kubernetes_quantity(_requested_storage_size(claim)) < parse_kubernetes_quantity(size):
        change = {"spec": {"resources": {"requests": {"storage": size}}}}
        # Not every storage class supports volume expansion.
        status, answer = server.call("PATCH", path, change, expected=(403, 422))
        print_message(
            f"{name} is being expanded to {size}"
            if status == 200
            else f"{name} stays at {_requested_storage_size(claim)}: {answer['message']}"
        )


def _delete_statefulset_if_resized(server: KubernetesClient, name: str, size: str) -> None:
    """Delete the StatefulSet if its volume size differs from `size`, because Kubernetes refuses to change that field.

    The pods keep running. Helm then recreates the StatefulSet, which adopts the pods.
    """
    path = f"/apis/apps/v1/namespaces/{{}}/statefulsets/{name}"
    status, found = server.call("GET", path, expected=(404,))
    if status != 404 and parse_kubernetes_quantity(
        _requested_storage_size(found["spec"]["volumeClaimTemplates"][0])
    ) != parse_kubernetes_quantity(size):
        server.call("DELETE", path, {"propagationPolicy": "Orphan"}, expected=(404,))
        while server.call("GET", path, expected=(404,))[0] != 404:
            time.sleep(0.5)


def _requested_storage_size(claim: Any) -> str:
    return str(claim["spec"]["resources"]["requests"]["storage"])
