"""Lets a test alternate between its servers and one open browser, which runs `steered.py` in its own environment."""

import json
import os
import subprocess
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.clients.environments import environment

HERE = Path(__file__).parent


def console_url(server):
    return f"http://{server.address}:{server.ports[1]}"


@contextmanager
def steered_browser(site):
    """Yield a function that runs a step of `steered.py` by its name, and returns the step's result.

    The browser is signed in to the first server with the root key, and reaches only the servers of the site.
    """
    line = [environment("console", HERE / "requirements.txt"), HERE / "steered.py"]
    popen = site.outside.popen if site.outside else subprocess.Popen
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "env": dict(os.environ)}
    with popen([*line, *(server.address for server in site.servers)], **pipes) as process:

        def run_step(name, *arguments):
            print(json.dumps([name, *arguments], default=str), file=process.stdin, flush=True)
            result = process.stdout.readline()
            assert result, f"the step {name} has failed; standard error has the reason"
            return json.loads(result)

        run_step("sign_in", console_url(site.servers[0]), *site.key)
        yield run_step
    assert process.returncode == 0


@contextmanager
def webhook(status=200):
    """Yield the URL of a webhook that responds with `status`, and the list of the bodies that it has received."""
    received = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            received.append(self.rfile.read(int(self.headers["content-length"])).decode())
            self.send_response(status)
            self.send_header("content-length", "0")
            self.end_headers()

        def log_message(self, *_):
            """Log nothing."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", received
        finally:
            server.shutdown()
