"""One request for each route of both ports, with the response that only the route's handler gives.

The requests of a list depend on each other and are sent in order. A route is written as in `interface-*.json`, where
`b` stands for a bucket, `k` for a key, and `u` for an upload or a user.
"""

import json
from typing import Any, NamedTuple

from tests.api.whole_cluster import ACCESS, KEY, SECRET, WholeCluster


class Step(NamedTuple):
    """A request and its response. `shows` is text in the headers or the body; `query` is added to the route."""

    route: str
    status: int
    shows: str = ""
    body: Any = None
    query: str = ""


_READ = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::bucket/*"}
_BUCKET_POLICY = {"Version": "2012-10-17", "Statement": [{**_READ, "Sid": "Recorded", "Principal": "*"}]}
_CORS = {"CORSRule": [{"AllowedOrigin": ["https://example.org"], "AllowedMethod": ["GET"]}]}

_HEALTH = [
    Step(f"{method} /minio/health/{check}", 200) for method in ("GET", "HEAD") for check in ("live", "ready", "cluster")
]

_OBJECT_PORT = [
    Step("PUT /buckets/b", 201),
    Step("GET /buckets", 200, '"buckets":[{"name":"bucket"'),
    Step("GET /buckets/b", 200, '"name":"bucket"'),
    Step("HEAD /buckets/b", 200, "application/json"),
    Step("PUT /buckets/b/policy", 204, body=_BUCKET_POLICY),
    Step("GET /buckets/b/policy", 200, "Recorded"),
    Step("DELETE /buckets/b/policy", 204),
    Step("GET /buckets/b/policy", 404, "NoSuchBucketPolicy"),
    Step("PUT /buckets/b/access", 200, body={"access": "public-read"}),
    Step("GET /buckets/b/access", 200, '"access":"public-read"'),
    Step("PUT /buckets/b/copies", 200, body={"copies": 1}),
    Step("GET /buckets/b/copies", 200, '"copies":1'),
    *(
        step
        for objects in ("/objects", "/buckets/b/objects")
        for step in (
            Step(f"PUT {objects}/k", 201, '"size":7', b"content"),
            Step(f"GET {objects}/k", 200, "\ncontent"),
            Step(f"HEAD {objects}/k", 200, "content-length: 7"),
            Step(f"GET {objects}", 200, '"objects":[{"key":"k"'),
            Step(f"DELETE {objects}/k", 204),
            Step(f"GET {objects}/k", 404, "NoSuchKey"),
        )
    ),
    Step("POST /buckets/b/uploads", 201, "upload_id", query="?key=k"),
    Step("GET /buckets/b/uploads", 200, '"uploads":[{'),
    Step("DELETE /buckets/b/uploads/u?key=k", 204),
    Step("GET /buckets/b/uploads/u?key=k", 404, "NoSuchUpload"),
    Step("POST /buckets/b/uploads", 201, "upload_id", query="?key=k"),
    Step("PUT /buckets/b/uploads/u/parts/1?key=k", 200, '"number":1', b"part"),
    Step("GET /buckets/b/uploads/u?key=k", 200, '"parts":[{"number":1'),
    Step("POST /buckets/b/uploads/u?key=k", 201, '"size":4'),
    Step("GET /buckets/b/versions", 200, '"versions":[{"key":"k"'),
    Step("DELETE /buckets/b/objects/k", 204),
    Step("PUT /buckets/b/versioning", 200, body={"versioning": "enabled"}),
    Step("GET /buckets/b/versioning", 200, '"versioning":"enabled"'),
    Step("DELETE /buckets/b", 204),
    Step("GET /buckets/b", 404, "NoSuchBucket"),
    Step("OPTIONS *", 200, "allow: DELETE, GET"),
    *_HEALTH,
]

_OPERATOR_API = [
    Step("GET /status", 200, '"chunkds":['),
    Step("HEAD /status", 200, "application/json"),
    Step("GET /metrics", 200, "# TYPE trilith_"),
    Step("HEAD /metrics", 200, "text/plain"),
    Step("POST /users", 201, '"name":"u"', {"name": "u", "buckets": ["default"], "rights": ["read"]}),
    Step("POST /users/u/keys", 201, '"user":"u"', {"access_key": "RECORDEDKEY", "secret_key": "the-secret-of-u"}),
    Step("GET /users", 200, "RECORDEDKEY"),
    Step("PUT /users/u", 204, body={"buckets": ["default"], "rights": ["write"]}),
    Step("POST /access/explain", 200, '"allowed":true', query="?user=u&action=s3:PutObject&resource=default/k"),
    Step("POST /access/check", 200, '"statements":1', {"Version": "2012-10-17", "Statement": [_READ]}),
    Step("PUT /keys/k", 204, body={"active": False}),
    Step("GET /users", 200, '"active":false', query="?details=true"),
    Step("DELETE /keys/k", 204),
    Step("DELETE /keys/k", 404, "NoSuchAccessKey"),
    Step("DELETE /users/u", 204),
    Step("GET /users", 200, '"users":[]'),
]

_CONSOLE = [
    Step("GET /", 302, "location: /console/"),
    Step("GET /console", 302, "location: /console/"),
    Step("GET /console/", 200, "text/html"),
    Step("HEAD /console/", 200, "text/html"),
    Step("GET /console/main.js", 200, "javascript"),
    Step("POST /console/api/session", 200, "set-cookie: trilith-", {"access_key": ACCESS, "secret_key": SECRET}),
    Step("GET /console/api/session", 200, '"root":true'),
    *(step._replace(route=step.route.replace(" ", " /console/api/operator")) for step in _OPERATOR_API),
    Step("GET /console/api/operator/events", 200, '"events":['),
    Step("GET /console/api/operator/traffic", 200, '"samples":['),
    Step("PUT /console/api/rest/buckets/b", 201),
    Step("PUT /console/api/rest/buckets/b/objects/k", 201, '"size":7', b"content"),
    Step("GET /console/api/rest/buckets/b/objects", 200, '"objects":[{"key":"k"'),
    Step("PUT /console/api/s3/b?cors", 200, body=_CORS),
    Step("GET /console/api/s3/b?cors", 200, "example.org"),
    Step("DELETE /console/api/s3/b?cors", 200),
    Step("GET /console/api/s3/b?cors", 404, "NoSuchCORSConfiguration"),
    Step("PUT /console/api/s3/b/k?tagging", 200, body={"TagSet": {"Tag": [{"Key": "colour", "Value": "blue"}]}}),
    Step("GET /console/api/s3/b/k?tagging", 200, "blue"),
    Step("POST /console/api/links", 200, "X-Amz-Signature", {"bucket": "bucket", "key": "k"}),
    Step("POST /console/api/s3/b?delete", 200, '"Deleted"', {"Object": [{"Key": "k"}]}),
    Step("DELETE /console/api/rest/buckets/b", 204),
    Step("POST /console/api/iam", 200, '"Users"', {"Action": "ListUsers"}),
    Step("DELETE /console/api/session", 204, "Max-Age=0"),
]

STEPS = {"object port": _OBJECT_PORT, "operator port": [*_OPERATOR_API, *_HEALTH, *_CONSOLE]}


async def wrong_responses(cluster: WholeCluster, port: str) -> list[str]:
    """Send the requests of a port, and describe each response that is not the expected one."""
    app = cluster.apps.object if port == "object port" else cluster.apps.operator
    wrong, upload, cookie = [], "", ""
    for step in STEPS[port]:
        method, target = step.route.split(" ")
        path, mark, query = (target + step.query).partition("?")
        path = "/".join("bucket" if segment == "b" else segment for segment in path.split("/"))
        path = path.replace("/uploads/u", f"/uploads/{upload}").replace("/keys/k", "/keys/RECORDEDKEY")
        body = json.dumps(step.body).encode() if isinstance(step.body, dict) else step.body
        credentials = {"x-console": "1", "cookie": cookie} if path.startswith("/console") else KEY
        response = await cluster.call(method, path + mark + query, body, key=credentials, app=app)
        text = "".join(f"{name}: {value}\n" for name, value in response.headers.items()) + response.body.decode()
        if response.status != step.status or step.shows not in text:
            wrong.append(f"{step.route}: expected {step.status} {step.shows!r}, got {response.status} {text[-300:]!r}")
        elif step.shows == "upload_id":
            upload = response.json["upload_id"]
        cookie = response.headers.get("set-cookie", cookie).partition(";")[0]
    return wrong
