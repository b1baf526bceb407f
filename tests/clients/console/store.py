"""The REST API and the operator API of the cluster under test, with the root key and without the console.

The environment has the root key, and the addresses of both ports as OBJECT_URL and OPERATOR_URL.
"""

import json
import os
import urllib.request
from urllib.error import HTTPError
from urllib.parse import quote, urlencode

from browser import WAIT_MS, Visitor

ROOT = os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"]
OBJECT_URL, OPERATOR_URL = os.environ["OBJECT_URL"], os.environ["OPERATOR_URL"]


def send(method, url, body=None, key=ROOT):
    """Return the status and the body of the response. A body other than bytes is sent as JSON."""
    data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
    headers = {"content-type": "text/plain"} | ({"authorization": f"Bearer {key[0]}:{key[1]}"} if key else {})
    try:
        response = urllib.request.urlopen(
            urllib.request.Request(url, data, headers, method=method), None, WAIT_MS / 1000
        )
    except HTTPError as error:
        response = error
    with response:
        return response.status, response.read()


def call(method, url, body=None):
    """Send a request that must succeed, and return its JSON."""
    status, text = send(method, url, body)
    assert status < 300, (url, status, text)
    return json.loads(text or "null")


def add_user(name, **fields):
    """Add a user, and return its key."""
    made = call("POST", f"{OPERATOR_URL}/users", {"name": name, "own_account": False, **fields})
    return made["access_key"], made["secret_key"]


def signed_in(browser, key=ROOT, **style):
    visitor = Visitor(browser, OPERATOR_URL, **style)
    visitor.sign_in(*key)
    return visitor


class Bucket:
    """A new bucket."""

    def __init__(self, name, versioning=None):
        self.name, self.url = name, f"{OBJECT_URL}/buckets/{name}"
        call("PUT", self.url)
        if versioning:
            self.set_versioning(versioning)

    def set_versioning(self, state):
        call("PUT", f"{self.url}/versioning", {"versioning": state})

    def object_url(self, key):
        return f"{self.url}/objects/{quote(key, safe='')}"

    def put(self, *keys, text=None):
        """Store objects. By default, the content of each is its key."""
        steps = [{"op": "put", "bucket": self.name, "key": key, "text": text or key} for key in keys]
        for at in range(0, len(steps), 100):
            call("POST", f"{OBJECT_URL}/_trilith/transactions", {"operations": steps[at : at + 100]})

    def delete(self, *keys):
        for key in keys:
            call("DELETE", self.object_url(key))

    def read(self, key):
        status, body = send("GET", self.object_url(key))
        return body.decode() if status == 200 else status

    def keys(self, prefix=""):
        found, query = [], {"prefix": prefix}
        while query.get("cursor", True):
            page = call("GET", f"{self.url}/objects?{urlencode(query)}")
            found += [one["key"] for one in page["objects"]]
            query["cursor"] = page["cursor"]
        return found

    def contents_of_versions(self, key):
        versions = call("GET", f"{self.url}/versions?prefix={quote(key)}")["versions"]
        urls = [f"{self.object_url(key)}?version={one['version_id']}" for one in versions if not one["delete_marker"]]
        return [send("GET", url)[1].decode() for url in urls]
