"""A Prometheus server that scrapes a cluster every eight seconds, configured by `trilith metrics`."""

import json
import re
import subprocess
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from chaos.harness.local_cluster import LocalCluster
from cluster.ports import free_loopback_ports
from tests.clients.environments import program
from tests.polling import block_until

type Sample = tuple[dict[str, str], float]


class Prometheus:
    """The HTTP API of the server."""

    def __init__(self, url: str) -> None:
        self._url = url

    def get(self, path: str, **parameters: str) -> Any:
        """The `data` of a response."""
        try:
            with urllib.request.urlopen(f"{self._url}/api/v1/{path}?{urllib.parse.urlencode(parameters)}") as response:
                return json.load(response)["data"]
        except urllib.error.HTTPError as error:  # it holds the open response, such as the 503 of a starting server
            error.close()
            raise

    def query(self, expression: str) -> list[Sample]:
        """The current value of an expression: labels and values, without those that are not numbers."""
        found = self.get("query", query=expression)
        results = [{"metric": {}, "value": found["result"]}] if found["resultType"] == "scalar" else found["result"]
        return [(one["metric"], float(one["value"][1])) for one in results if one["value"][1] != "NaN"]

    def wait_for(self, expression: str) -> list[Sample]:
        """The first value that is not empty."""
        return block_until(lambda: self.query(expression) or time.sleep(0.5), logs=lambda: f" for {expression}")


@contextmanager
def scraping(cluster: LocalCluster, folder: Path) -> Iterator[Prometheus]:
    """Prometheus with the printed scrape configuration and alert rules. It listens on loopback. A second job, `root`,
    uses the root key. Alerts fire at once, without the `for` of their rules and without hours of samples."""
    scrape = cluster.run_command("metrics", "scrape-config", "--dir", str(cluster.folder)).stdout
    rules = re.sub(r" +for: \w+\n", "", cluster.run_command("metrics", "alerts").stdout)
    (folder / "alerts.yaml").write_text(rules.replace(" offset 5h", ""))
    # The interval is also the timeout, and without a leader a scrape takes five seconds.
    every = "global: {scrape_interval: 8s, evaluation_interval: 2s}\nrule_files: [alerts.yaml]\n"
    key = cluster.access(operator=True)
    job = {
        "job_name": "root",
        "basic_auth": {"username": key.access_key, "password": key.secret_key},
        "static_configs": [{"targets": [key.endpoint.removeprefix("http://")]}],
    }
    with running(f"{every}{scrape}  - {json.dumps(job)}\n", folder) as server:
        yield server


@contextmanager
def running(configuration: str, folder: Path) -> Iterator[Prometheus]:
    """Prometheus with any configuration, on loopback."""
    [port] = free_loopback_ports(1)
    (folder / "prometheus.yaml").write_text(configuration)
    line = (
        program("prometheus"),
        f"--config.file={folder / 'prometheus.yaml'}",
        f"--storage.tsdb.path={folder / 'data'}",
        f"--web.listen-address=127.0.0.1:{port}",
        "--log.level=warn",
    )
    with open(folder / "log", "wb") as log, subprocess.Popen(line, cwd=folder, stdout=log, stderr=log) as process:
        server = Prometheus(f"http://127.0.0.1:{port}")
        try:
            block_until(
                lambda: process.poll() is not None or server.get("status/buildinfo"),
                retried=(urllib.error.URLError,),
                logs=(folder / "log").read_text,
            )
            assert process.poll() is None, (folder / "log").read_text()
            yield server
        finally:
            process.terminate()
