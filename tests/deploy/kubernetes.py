"""Kubernetes' real API server and controllers, with a stand-in for the kubelet that runs each pod as a container.

So validation, pod security, roles, jobs, rolling updates and disruption budgets are real. The stand-in gives a
container the user, limits, volumes, probes and hook of its pod. There is no scheduler, and Services forward nothing.

No volume is really resized.
"""

import base64
import json
import shutil
import ssl
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path

import httpx2

from api.cli.hosts.chart_job import parse_kubernetes_quantity
from cluster.ports import free_loopback_ports
from tests.deploy.engine import WAIT_S, Container, Engine, call
from tests.polling import block_until

_CONTROLLERS = "statefulset,job,garbagecollector,serviceaccount,root-ca-cert-publisher,disruption"


@contextmanager
def control_plane(folder: Path):
    """Yields a client of a new API server. `folder/config` is the configuration for kubectl and Helm."""
    store, peers, port = free_loopback_ports(3)
    url, ca_cert, token = f"https://127.0.0.1:{port}", folder / "apiserver.crt", folder.name
    (folder / "tokens").write_text(f"{token},admin,1,system:masters\n")
    call("openssl", "genrsa", "-out", folder / "key", "2048")
    config = {
        "clusters": [{"name": "test", "cluster": {"server": url, "certificate-authority": str(ca_cert)}}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (folder / "config").write_text(json.dumps(config))
    with ExitStack() as stack:
        log = stack.enter_context((folder / "log").open("w"))

        def start(line: str) -> None:
            process = stack.enter_context(subprocess.Popen(line.split(), cwd=folder, stdout=log, stderr=log))
            stack.callback(process.kill)

        start(f"""etcd --unsafe-no-fsync --listen-peer-urls http://127.0.0.1:{peers}
            --listen-client-urls http://127.0.0.1:{store} --advertise-client-urls http://127.0.0.1:{store}""")
        start(f"""kube-apiserver --etcd-servers http://127.0.0.1:{store} --cert-dir . --secure-port {port}
            --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --endpoint-reconciler-type none
            --token-auth-file tokens --authorization-mode RBAC --service-cluster-ip-range 10.96.0.0/24
            --service-account-key-file key --service-account-signing-key-file key --service-account-issuer {url}""")
        block_until((folder / "apiserver.key").exists, logs=(folder / "log").read_text)
        trust, headers = ssl.create_default_context(cafile=ca_cert), {"authorization": f"Bearer {token}"}
        with httpx2.Client(base_url=url, headers=headers, verify=trust, trust_env=False, timeout=WAIT_S) as api:
            block_until(lambda: api.get("/readyz").is_success, retried=(httpx2.TransportError,), timeout_s=WAIT_S)
            start(f"""kube-controller-manager --kubeconfig config --root-ca-file {ca_cert} --secure-port 0
                --leader-elect=false --controllers {_CONTROLLERS}""")
            yield api


class Namespace:
    """A new namespace that admits only pods of the security level `restricted`."""

    def __init__(self, api: httpx2.Client, config: Path, name: str) -> None:
        self.name = name
        self.api = api
        self.config = config
        self._options = [f"--kubeconfig={config}", f"--namespace={name}"]
        self._default_location = {"HOME": str(config.parent)}  # for their caches
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        api.post("/api/v1/namespaces", json={"metadata": {"name": name, "labels": labels}}).raise_for_status()

    def helm(self, *words) -> str:
        return call("helm", *self._options, *words, environment=self._default_location)

    def kubectl(self, *words, given: str = "") -> str:
        return call("kubectl", *self._options, *words, given=given, environment=self._default_location)

    def send(self, method: str, path: str, body: dict | None = None, group: str = "api/v1") -> httpx2.Response:
        headers = {"content-type": "application/merge-patch+json"} if method == "PATCH" else {}
        return self.api.request(method, f"/{group}/namespaces/{self.name}/{path}", json=body, headers=headers)

    def get(self, path: str, group: str = "api/v1") -> dict:
        return self.send("GET", path, group=group).raise_for_status().json()


class Kubelet:
    """Runs the pods of a namespace. `images` has the engine's image for each name in the pods.

    `ready` has the URL of each ready pod, as a Service would. A pod whose name is in `held` does not start.
    """

    def __init__(self, namespace: Namespace, engine: Engine, folder: Path, images: dict[str, str]) -> None:
        self.images = images
        self.containers: dict[str, Container] = {}
        self.ready: dict[str, str] = {}
        self.held: set[str] = set()
        self._namespace = namespace
        self._engine = engine
        self._folder = folder
        self._network = engine.network()
        self._ended = threading.Event()
        self._tasks = {}

    @contextmanager
    def running(self):
        with ThreadPoolExecutor(16) as pool:
            self._tasks["watch"] = pool.submit(self._watch, pool)
            try:
                yield self
            finally:
                self._ended.set()
                for task in [*self._tasks.values()]:
                    task.result()

    def wait(self, condition) -> None:
        """Wait for a condition. Fails as soon as a pod has failed."""

        def look():
            for task in [*self._tasks.values()]:
                assert not (task.done() and task.exception())
            return condition() or self._ended.wait(0.5)

        block_until(look, timeout_s=WAIT_S)

    def _watch(self, pool: ThreadPoolExecutor) -> None:
        while not self._ended.wait(0.5):
            for pod in self._namespace.get("pods")["items"]:
                name, uid = pod["metadata"]["name"], pod["metadata"]["uid"]
                if uid not in self._tasks and name not in self.held:
                    binding = {"metadata": {"name": name}, "target": {"name": "node"}}
                    self._namespace.send("POST", f"pods/{name}/binding", binding).raise_for_status()
                    run = self._serve if pod["spec"]["restartPolicy"] == "Always" else self._complete
                    self._tasks[uid] = pool.submit(run, name, pod["spec"])

    def _complete(self, name: str, spec: dict) -> None:
        """Run the pod of a job, in the network of the API server."""
        url = self._namespace.api.base_url
        server = [f"--env=KUBERNETES_SERVICE_HOST={url.host}", f"--env=KUBERNETES_SERVICE_PORT={url.port}"]
        container = self.containers["job"] = self._start(name, spec, "--network=host", *server)
        assert self._engine("wait", container.name) == "0\n", container.logs()
        self._set_status(name, phase="Succeeded")

    def _serve(self, name: str, spec: dict) -> None:
        """Run a pod of a StatefulSet until it is deleted."""
        [wanted] = spec["containers"]
        ports = {port["name"]: port["containerPort"] for port in wanted["ports"]}
        names = [f"--network={self._network}", f"--hostname={name}", f"--network-alias={name}.{spec['subdomain']}"]
        published = [f"--publish=127.0.0.1::{port}" for port in ports.values()]
        container = self.containers[name] = self._start(name, spec, *names, *published)
        urls, started, valid_until = {port: container.url(number) for port, number in ports.items()}, False, {}

        def passes(kind: str) -> bool:
            """Whether a probe has passed within as many periods as it may fail."""
            probe = wanted[f"{kind}Probe"]
            with suppress(httpx2.TransportError):
                url = urls[probe["httpGet"]["port"]] + probe["httpGet"]["path"]
                if httpx2.get(url, timeout=probe["timeoutSeconds"], trust_env=False, verify=False).is_success:
                    valid_until[kind] = time.monotonic() + probe["failureThreshold"] * probe["periodSeconds"]
            return time.monotonic() < valid_until.get(kind, 0)

        while "deletionTimestamp" not in self._namespace.get(f"pods/{name}")["metadata"]:
            if self._ended.wait(wanted["readinessProbe"]["periodSeconds"]):
                return
            if not started:
                assert container.inspect()["State"]["Running"], container.logs()
                started = passes("startup") and passes("liveness")
            else:
                assert passes("liveness"), container.logs()
            if (is_ready := started and passes("readiness")) != (name in self.ready):
                self.ready.update({name: urls["objects"]}) if is_ready else self.ready.pop(name)
                now = datetime.now(UTC).isoformat()
                condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
                self._set_status(name, phase="Running", conditions=[condition])
        self.ready.pop(name, None)
        if "lifecycle" in wanted:
            container.run(*wanted["lifecycle"]["preStop"]["exec"]["command"])
        assert container.stop() == 0
        container.remove()
        self._namespace.send("DELETE", f"pods/{name}", {"gracePeriodSeconds": 0}).raise_for_status()

    def _set_status(self, name: str, **status) -> None:
        self._namespace.send("PATCH", f"pods/{name}/status", {"status": status}).raise_for_status()

    def _start(self, name: str, spec: dict, *more: str) -> Container:
        [wanted], context = spec["containers"], spec["securityContext"]
        assert wanted["securityContext"]["readOnlyRootFilesystem"]
        assert "command" not in wanted
        options = [*self._engine.locked_down, f"--group-add={context['fsGroup']}", *more]
        if "runAsUser" in context:
            options.append(f"--user={context['runAsUser']}:{context.get('runAsGroup', 0)}")
        if limits := wanted["resources"].get("limits"):
            options.append(f"--memory={parse_kubernetes_quantity(limits['memory'])}")
        options += [f"--env={one['name']}={one['value']}" for one in wanted.get("env", ())]
        folders = {volume["name"]: self._volume(name, spec, volume) for volume in spec["volumes"]}
        for mount in wanted["volumeMounts"]:
            mode = "ro" if mount.get("readOnly") else "rw"
            options.append(f"--volume={folders[mount['name']]}:{mount['mountPath']}:{mode}")
        return self._engine.start(*options, self.images[wanted["image"]], *wanted["args"])

    def _volume(self, pod: str, spec: dict, volume: dict) -> Path:
        """The folder of a volume, with its files. It belongs to root and to the pod's `fsGroup`."""
        folder, files, namespace = self._folder / f"{volume['name']}-{pod}", {}, self._namespace
        match volume:
            case {"configMap": {"name": name}}:
                files = namespace.get(f"configmaps/{name}")["data"]
            case {"secret": {"secretName": name}}:
                encoded = namespace.get(f"secrets/{name}")["data"]
                files = {key: base64.b64decode(value).decode() for key, value in encoded.items()}
            case {"projected": _}:
                token = namespace.kubectl("create", "token", spec["serviceAccountName"])
                files = namespace.get("configmaps/kube-root-ca.crt")["data"]
                files |= {"token": token, "namespace": namespace.name}
            case {"persistentVolumeClaim": {"claimName": name}}:
                namespace.send("PATCH", f"persistentvolumeclaims/{name}/status", {"status": {"phase": "Bound"}})
            case {"emptyDir": _}:
                shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(exist_ok=True)
        for name, text in files.items():
            (folder / name).write_text(text)
        call("chgrp", "-R", str(spec["securityContext"]["fsGroup"]), folder)
        call("chmod", "-R", "g+rwX", folder)  # some drivers do that at each mount
        folder.chmod(0o2775)
        return folder
