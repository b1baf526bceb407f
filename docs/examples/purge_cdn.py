"""A webhook that purges each changed object from a CDN. To set it up on the host 10.0.0.9:

    trilith target add cdn http://10.0.0.9:8080/    # prints the signing secret
    export SIGNING_SECRET=whsec_... SITE_URL=https://cdn.example.com/photos PURGE_TOKEN=...
    export PURGE_URL=https://api.cloudflare.com/client/v4/zones/ZONE/purge_cache
    python3 purge_cdn.py 10.0.0.9 8080 &
    trilith notification add photos cdn

`purge` calls the API of Cloudflare, and is tested against a mock of it. Change that function for another CDN. If a
purge fails, the webhook returns an error, and Trilith sends the event again.
"""

import base64
import hmac
import json
import os
import sys
import time
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import quote, unquote_plus

SITE = os.environ["SITE_URL"].rstrip("/")  # where the CDN serves the bucket
PURGE_URL = os.environ["PURGE_URL"]
PURGE_TOKEN = os.environ["PURGE_TOKEN"]
SECRET = base64.b64decode(os.environ["SIGNING_SECRET"].removeprefix("whsec_"))


def purge(what):
    headers = {"Authorization": f"Bearer {PURGE_TOKEN}", "Content-Type": "application/json"}
    urllib.request.urlopen(urllib.request.Request(PURGE_URL, json.dumps(what).encode(), headers), timeout=10).close()


def urls_of(record):
    """The URL of the object, and for an index page also that of its folder."""
    url = f"{SITE}/{quote(unquote_plus(record['s3']['object']['key']))}"
    return [url, url.removesuffix("index.html")] if url.endswith("/index.html") else [url]


def is_authentic(headers, body):
    text = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
    expected = b"v1," + base64.b64encode(hmac.digest(SECRET, text, "sha256"))
    is_signed = hmac.compare_digest(headers.get("webhook-signature", "").encode(), expected)
    return is_signed and abs(time.time() - int(headers["webhook-timestamp"])) < 300


class Webhook(BaseHTTPRequestHandler):
    timeout = 30

    def do_POST(self):
        body = self.rfile.read(min(abs(int(self.headers.get("content-length", 0))), 1 << 20))
        self.send_response(self.handle_event(json.loads(body)) if is_authentic(self.headers, body) else 401)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def handle_event(self, event):
        try:
            if event.get("Event") == "trilith:Gap":  # events are missing
                purge({"purge_everything": True})
            elif "Records" in event:
                purge({"files": [url for record in event["Records"] for url in urls_of(record)]})
        except OSError:
            return 502  # Trilith sends the event again
        return 204


ThreadingHTTPServer((sys.argv[1], int(sys.argv[2])), Webhook).serve_forever()
