"""Chromium uses `trilith server` behind an nginx that serves the objects and the console under one name."""

import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from cluster.ports import free_loopback_ports
from tests.clients.environments import debian, environment
from tests.clients.proxies import NGINX_MAIN, is_listening
from tests.folders import short_folder
from tests.polling import block_until

HERE, PATH = Path(__file__).parent, "/minio/ui"
USER, PASSWORD = "operator", "the-secret-of-root"

SITE = """
server {
    listen 127.0.0.1:%d;
    proxy_set_header Host $http_host;
    proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
    location / { proxy_pass http://127.0.0.2:%d; }
    location /minio/ui/ { rewrite ^/minio/ui/(.*) /$1 break; proxy_pass http://127.0.0.2:%d; }
}
"""


@pytest.mark.clients
@pytest.mark.parametrize("has_public_url", [False, True], ids=["relayed", "public"])
def test_the_console_works_below_a_path_and_no_stored_page_has_its_session(has_public_url) -> None:
    python, nginx = environment("console", HERE / "requirements.txt"), debian("nginx", "/usr/sbin/nginx")
    outer, objects, console = free_loopback_ports(3)
    site = f"http://127.0.0.1:{outer}"  # at this address the browser finds no other port
    variables = {"MINIO_ROOT_USER": USER, "MINIO_ROOT_PASSWORD": PASSWORD, "MINIO_BROWSER_REDIRECT_URL": site + PATH}
    variables |= {
        "MINIO_SERVER_URL": site * has_public_url,
        "AWS_ACCESS_KEY_ID": USER,
        "AWS_SECRET_ACCESS_KEY": PASSWORD,
    }
    with short_folder() as folder, ExitStack() as running:
        (folder / "main.conf").write_text(NGINX_MAIN)
        (folder / "nginx.conf").write_text(SITE % (outer, objects, console))
        ports = f"--address=127.0.0.2:{objects}", f"--console-address=127.0.0.2:{console}"
        for line in (
            [sys.executable, "-P", "-m", "api.cli.main", "server", folder / "data", *ports],
            [nginx, "-e", "stderr", "-p", folder, "-c", folder / "main.conf"],
        ):
            running.callback(running.enter_context(subprocess.Popen(line, env=os.environ | variables)).terminate)
        block_until(lambda: (folder / "data" / "endpoints.json").exists() and is_listening(outer))
        subprocess.run(
            [python, HERE / "below_path.py", site, PATH], env=os.environ | variables, timeout=600, check=True
        )
