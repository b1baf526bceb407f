"""Creates the secret of the Helm chart's pods, unless it exists: `python -m api.cli.hosts.kubernetes_secret NAME`.

The chart runs this as a job. A template cannot make the secret, because Argo CD and `helm template` render without
access to Kubernetes, and would make another one each time.
"""

import http.client
import json
import os
import secrets
import sys
from contextlib import closing
from http import HTTPStatus
from pathlib import Path

from cluster.outside_tls import outside_context

ACCOUNT_FOLDER = Path("/var/run/secrets/kubernetes.io/serviceaccount")

TIMEOUT_S = 30.0


def create_secret(name: str, host: str, port: int, account: Path) -> str | None:
    """Ask the API server of Kubernetes, with the service account in the folder `account`. Returns why it refused."""
    namespace, token = ((account / file).read_text("ascii").strip() for file in ("namespace", "token"))
    body = {"metadata": {"name": name}, "stringData": {"secret": secrets.token_hex(32)}}
    headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
    context = outside_context(str(account / "ca.crt"))
    with closing(http.client.HTTPSConnection(host, port, timeout=TIMEOUT_S, context=context)) as connection:
        connection.request("POST", f"/api/v1/namespaces/{namespace}/secrets", json.dumps(body), headers)
        response = connection.getresponse()
        if response.status in (HTTPStatus.CREATED, HTTPStatus.CONFLICT):
            return None
        return f"Kubernetes refused to create the secret {name}: {response.status} {response.read(1000)!r}"


if __name__ == "__main__":
    server = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
    sys.exit(create_secret(sys.argv[1], *server, ACCOUNT_FOLDER))
