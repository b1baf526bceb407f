"""One request for each route of both ports, with the response that only the route's handler gives.

The requests of a list depend on each other and are sent in order. A route is written as in `interface.json`, where
`b` stands for a bucket, `k` for a key, `j` for a job, `l` for a link, `n` for another name, and `u` for an upload or a
user.
"""

import json
import socket
from typing import Any, NamedTuple
from urllib.parse import urlencode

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

_LIFECYCLE = {"Rules": [{"ID": "Recorded", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}]}
_REPLICATION = {"Rules": [{"Status": "Enabled", "Prefix": "", "Destination": {"Bucket": "arn:aws:s3:::far"}}]}
_PUT = {"op": "put", "bucket": "bucket", "key": "k", "base64": "AA=="}
_CLONE = {"kind": "clone", "into": "clone", "at": "n"}
_LINK = {"key": "k", "expires_s": 3600}
_INVENTORY = {
    "Id": "n",
    "IsEnabled": True,
    "Destination": {"S3BucketDestination": {"Bucket": "arn:aws:s3:::default", "Format": "CSV"}},
    "Schedule": {"Frequency": "Weekly"},
    "IncludedObjectVersions": "All",
}

_HEALTH = [
    *(
        Step(f"{method} /minio/health/{check}", 200)
        for method in ("GET", "HEAD")
        for check in ("live", "ready", "cluster", "cluster/read")
    ),
    Step("GET /minio/health/status", 200),
    Step("GET /.well-known/trilith/ports.json", 200, '"numbers"'),
    Step("GET /.well-known/trilith/ca.pem", 404, "issued no certificate"),
]

_BUCKET_SETTINGS = [
    Step("PUT /buckets/b/caching", 200, body={"cache_control": "max-age=7"}),
    Step("GET /buckets/b/caching", 200, "max-age=7"),
    Step("GET /buckets/b/copies/plan", 200, '"planned_bytes"', query="?copies=2"),
    Step("PUT /buckets/b/encryption", 200, body={"mode": "SSE-S3"}),
    Step("GET /buckets/b/encryption", 200, '"mode":"SSE-S3"'),
    Step("PUT /buckets/b/encryption/existing", 202),
    Step("DELETE /buckets/b/encryption", 204),
    Step("PUT /buckets/b/feed", 200, body={"feed": True}),
    Step("GET /buckets/b/feed", 200, '"feed":true'),
    Step("POST /_trilith/transactions", 200, '"results":[{', {"operations": [_PUT]}),
    Step("GET /buckets/b/changes", 200, '"key":"k"', query="?since=start&wait=0"),
    Step("POST /buckets/b/lifecycle/plan", 200, '"due":[{', _LIFECYCLE, "?days=9"),
    Step("PUT /buckets/b/lifecycle", 204, body=_LIFECYCLE),
    Step("GET /buckets/b/lifecycle", 200, "Recorded"),
    Step("DELETE /buckets/b/lifecycle", 204),
    Step("POST /buckets/b/restore", 403, "InvalidObjectState", query="?key=k&days=1"),
    Step("PUT /buckets/b/quota", 200, body={"objects_max": 77}),
    Step("GET /buckets/b/quota", 200, '"objects_max":77'),
    Step("PUT /buckets/b/website", 200, body={"index": "start.html"}),
    Step("GET /buckets/b/website", 200, "start.html"),
    Step("DELETE /buckets/b/website", 200, '"website":null'),
    Step("PUT /buckets/b/compression", 200, body={"compress": True}),
    Step("GET /buckets/b/compression", 200, '"compress":true'),
    Step("PUT /buckets/b/limits", 200, body={"requests_per_s": 7777}),
    Step("GET /buckets/b/limits", 200, '"requests_per_s":7777'),
    Step("PUT /buckets/b/inventories/n", 204, body=_INVENTORY),
    Step("GET /buckets/b/inventories/n", 200, "Weekly"),
    Step("GET /buckets/b/inventories", 200, "Weekly"),
    Step("POST /buckets/b/inventories/n/reports", 202),
    Step("DELETE /buckets/b/inventories/n", 204),
    Step("GET /buckets/b/search", 200, '"key":"k"', query="?match=k"),
    Step("GET /buckets/b/deleted", 200, '"prefixes":[]'),
    Step("PUT /buckets/b/public", 200, '"folder":"open/"', {"listing": True}, "?folder=open/"),
    Step("DELETE /buckets/b/public", 200, '"access":"private"', query="?folder=open/"),
    Step("POST /buckets/b/links", 201, "?trilith-link=", _LINK),
    Step("GET /buckets/b/links", 200, '"links":[{'),
    Step("DELETE /buckets/b/links/l", 204),
]

_SNAPSHOTS_AND_JOBS = [
    Step("PUT /buckets/b/history", 204, body={"window_s": 3600}),
    Step("PUT /buckets/b/schedules", 204, body={"schedules": [{"every_s": 7200, "keep": 2}]}),
    Step("POST /buckets/b/snapshots", 201, '"label":"n"', {"label": "n"}),
    Step("GET /buckets/b/snapshots", 200, '"every_s":7200'),
    Step("GET /buckets/b/alias", 200, '"alias"', query="?at=n"),
    Step("DELETE /buckets/b/objects/k", 204),
    Step("GET /buckets/b/diff", 200, '"key":"k"', query="?from=n"),
    Step("POST /buckets/b/jobs/plan", 200, '"steps":[{', {"kind": "restore", "to": "n"}),
    Step("POST /buckets/b/jobs", 202, '"kind":"clone"', _CLONE),
    Step("GET /buckets/b/jobs", 200, '"jobs":[{'),
    Step("GET /buckets/b/jobs/j", 200, '"state":"running"'),
    Step("DELETE /buckets/b/jobs/j", 200, '"state":"cancelled"'),
    Step("POST /buckets/b/erase", 200, '"versions":1', query="?key=k"),
    Step("DELETE /buckets/b/snapshots/n", 204),
    Step("DELETE /buckets/b/history", 204),
]

_LOCKS_AND_REPLICATION = [
    Step("PUT /buckets/b/versioning", 200, body={"versioning": "enabled"}),
    Step("PUT /buckets/b/lock", 200, body={"default": None}),
    Step("GET /buckets/b/lock", 200, '"enabled":true'),
    Step("PUT /buckets/b/objects/k", 201, body=b"content"),
    Step("PUT /buckets/b/hold?key=k", 204),
    Step("PUT /buckets/b/retention?key=k", 204, body={"mode": "GOVERNANCE", "until": "2099-01-01T00:00:00Z"}),
    Step("GET /buckets/b/objects/k", 200, '"legal_hold":true', query="?metadata=true"),
    Step("DELETE /buckets/b/hold?key=k", 204),
    Step("DELETE /buckets/b/retention?key=k", 204, query="&bypass=true"),
    Step("PUT /buckets/b/replication", 204, body=_REPLICATION),
    Step("GET /buckets/b/replication", 200, '"target":"far"'),
    Step("GET /buckets/b/replication/failures", 200, '"failures":[]'),
    Step("POST /buckets/b/replication/check", 204),
    Step("POST /buckets/b/replication/verification", 204, body={"target": "far"}),
    Step("GET /buckets/b/replication/verification", 200, '"differences"'),
    Step("DELETE /buckets/b/replication/verification", 204),
    Step("DELETE /buckets/b/replication", 204),
]

_OBJECT_PORT = [
    Step("GET /buckets/b/plan", 204),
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
    Step("PUT /buckets/b/copies", 200, body={"copies": 2}),
    Step("GET /buckets/b/copies", 200, '"copies":2'),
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
    Step("PUT /buckets/b", 201),
    *_BUCKET_SETTINGS,
    *_SNAPSHOTS_AND_JOBS,
    *_LOCKS_AND_REPLICATION,
    Step("GET /openapi.json", 200, '"/buckets"'),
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
    Step("POST /users", 201, body={"name": "u"}),
    Step("PUT /users/u/quota", 200, body={"objects_max": 77}),
    Step("GET /users/u/quota", 200, '"objects_max":77'),
    Step("PUT /users/u/limits", 200, body={"requests_per_s": 7777}),
    Step("GET /users/u/limits", 200, '"requests_per_s":7777'),
    Step("DELETE /users/u", 204),
    Step("POST /classes", 201, body={"name": "GLACIER", "copies": 2}),
    Step("PUT /classes/GLACIER", 204, body={"disks": []}),
    Step("DELETE /classes/GLACIER", 204),
    Step("POST /edges", 201, '"token"', {"name": "n", "origins": ["http://{closed}"]}),
    Step("GET /edges", 200, '"name":"n"'),
    Step("DELETE /edges/n", 204),
    Step("POST /kms", 201, '"version":1', {"name": "n"}),
    Step("POST /kms/n/rotate", 200, '"version":2'),
    Step("PUT /kms/n", 200, body={"enabled": False}),
    Step("GET /kms/n", 200, '"enabled":false'),
    Step("GET /kms", 200, '"keys":[{"name":"n"'),
    Step("DELETE /kms/n", 204),
    Step("POST /targets", 201, '"name":"n"', {"name": "n", "url": "http://{closed}/"}),
    Step("PUT /targets/n", 200, body={"allow": ["*"]}),
    Step("GET /targets", 200, '"allow":["*"'),
    Step("POST /targets/n/test", 200, '"ok":false'),
    Step("POST /notifications/default", 200, body={"id": "n", "target": "n", "events": ["s3:ObjectCreated:*"]}),
    Step("GET /notifications/default", 200, '"target":"n"'),
    Step("POST /targets/n/skip", 200, '"buckets"', {"all": True}),
    Step("POST /targets/n/replay", 200, '"buckets"', {"since": "2020-01-01T00:00:00Z"}),
    Step("DELETE /notifications/default", 200, '"rules":[]', query="?id=n"),
    Step("DELETE /targets/n", 204),
    Step("GET /backups/schedules", 200, '"schedules":[]'),
    Step("POST /backups/ls", 400, "$.after", {"after": 7}),
    Step("POST /backups/get", 400, "$.into", {"into": 7}),
    Step("GET /backups/get", 200, '"running":false'),
    Step("DELETE /backups/get", 204),
    Step("POST /checks", 400, "$.repair", {"repair": 7}),  # a check needs a cluster of real processes
    Step("GET /checks", 200, '"running":false'),
    Step("DELETE /checks", 204),
    Step("POST /declaration/plan", 200, '"changes":[', {"bucket": {"default": {"quota": "7GiB"}}}),
    Step("POST /declaration", 200, '"changes":[', {"bucket": {"default": {"quota": "7GiB"}}}),
    Step("GET /declaration", 200, "7GiB"),
    Step("GET /disks", 200, '"name":"chunk-1"'),
    Step("POST /disks/chunk-1/set", 200, "weight 50", {"weight": 50, "plan": True}),
    Step("POST /disks/chunk-1/drain", 200, "CannotDrain", {"plan": True}),
    Step("POST /disks/chunk-1/remove", 200, "NotDrained", {"plan": True}),
    Step("POST /disks/cancel", 400, "$.change", {"change": 7}),  # a cancellation needs a server with several drives
    Step("GET /hosts", 200, '"hosts":['),
    Step("GET /logs", 200, '"cursor"'),
    Step("GET /trace", 200, '"requests":['),
    Step("GET /openapi.json", 200, '"/status"'),
]

_CONSOLE = [
    Step("GET /", 302, "location: /console/"),
    Step("GET /console", 302, "location: /console/"),
    Step("GET /login", 302, "location: /console/"),
    Step("GET /browser/b", 302, "#/buckets/bucket"),
    Step("GET /oauth_callback", 302, "location: console/?code=n", query="?code=n"),
    Step("GET /console/objects/b/k", 403, "serves objects only"),
    Step("GET /console/", 200, "text/html"),
    Step("HEAD /console/", 200, "text/html"),
    Step("GET /console/main.js", 200, "javascript"),
    Step("POST /console/api/session", 200, "set-cookie: trilith-", {"access_key": ACCESS, "secret_key": SECRET}),
    Step("GET /console/api/session", 200, '"root":true'),
    *(step._replace(route=step.route.replace(" ", " /console/api/operator")) for step in _OPERATOR_API),
    Step("GET /console/api/operator/events", 200, '"events":['),
    Step("GET /console/api/operator/traffic", 200, '"samples":['),
    Step("GET /console/api/operator/settings", 200, '"changed":['),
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
    Step("POST /console/api/zip", 200, '"ticket"', {"bucket": "bucket", "keys": ["k"]}),
    Step("POST /console/zip", 200, "application/zip", b"{ticket}"),
    Step("GET /console/api/places", 200, '"may_create":true'),
    Step("GET /console/api/offers", 200, '"pages":[', query="?bucket=bucket"),
    Step("GET /console/api/offers/settings", 200, '"actions":[', query="?bucket=bucket"),
    Step("GET /console/api/endpoint", 200, '"region"'),
    Step("GET /console/api/credentials", 403, "temporary credentials"),
    Step("GET /console/api/ldap", 200, '"offered":false'),
    Step("POST /console/api/ldap", 403, "no LDAP directory", {"name": "n", "password": "n"}),
    Step("GET /console/api/issuers", 200, '"issuers":[]'),
    Step("POST /console/api/issuers/begin", 400, "client_id", {"issuer": "n", "page": "http://test/console/"}),
    Step("POST /console/api/issuers/finish", 400, "sign-in was not", {"attempt": "n", "code": "n", "state": "n"}),
    Step("POST /console/api/s3/b?delete", 200, '"Deleted"', {"Object": [{"Key": "k"}]}),
    Step("DELETE /console/api/rest/buckets/b", 204),
    Step("POST /console/api/iam", 200, '"Users"', {"Action": "ListUsers"}),
    Step("DELETE /console/api/session", 204, "Max-Age=0"),
]

STEPS = {"object port": _OBJECT_PORT, "operator port": [*_OPERATOR_API, *_HEALTH, *_CONSOLE]}


async def wrong_responses(cluster: WholeCluster, port: str) -> list[str]:
    """Send the requests of a port, and describe each response that is not the expected one."""
    with socket.socket() as closed:  # the address of all targets, which refuses connections
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        target = {"name": "far", "url": f"s3+http://{address}/far", "user": "KEY", "secret": "secret"}
        await cluster.call("POST", "/targets", json.dumps(target).encode(), app=cluster.apps.operator)
        return await _send_steps(cluster, port, address)


async def _send_steps(cluster: WholeCluster, port: str, closed: str) -> list[str]:
    app = cluster.apps.object if port == "object port" else cluster.apps.operator
    wrong, upload, job, link, ticket, cookie = [], "", "", "", b"", ""
    for step in STEPS[port]:
        method, target = step.route.split(" ")
        path, mark, query = (target + step.query).partition("?")
        path = "/".join("bucket" if segment == "b" else segment for segment in path.split("/"))
        path = path.replace("/uploads/u", f"/uploads/{upload}").replace("/keys/k", "/keys/RECORDEDKEY")
        path = path.replace("/jobs/j", f"/jobs/{job}").replace("/links/l", f"/links/{link}")
        body = json.dumps(step.body).encode() if isinstance(step.body, dict) else step.body
        body = body and body.replace(b"{closed}", closed.encode()).replace(b"{ticket}", ticket)
        credentials = {"x-console": "1", "cookie": cookie} if path.startswith("/console") else KEY
        response = await cluster.call(method, path + mark + query, body, key=credentials, app=app)
        text = "".join(f"{name}: {value}\n" for name, value in response.headers.items())
        text += response.body.decode(errors="replace")
        if response.status != step.status or step.shows not in text:
            wrong.append(f"{step.route}: expected {step.status} {step.shows!r}, got {response.status} {text[-300:]!r}")
        elif step.shows == "upload_id":
            upload = response.json["upload_id"]
        elif step.body is _CLONE:
            job = response.json["id"]
        elif step.body is _LINK:
            link = response.json["id"]
        elif step.shows == '"ticket"':
            ticket = urlencode({"ticket": response.json["ticket"]}).encode()
        cookie = response.headers.get("set-cookie", cookie).partition(";")[0]
    return wrong
