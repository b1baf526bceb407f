"""Real requests and responses have the statuses, parameters and schemas that the OpenAPI documents give them."""

import json
from urllib.parse import urlencode

import pytest
from jsonschema import Draft202012Validator

from cluster.ports import free_loopback_ports
from tests.api.whole_cluster import running_cluster

POLICY = {
    "Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::box/*"}
}
LIFECYCLE = {"Rules": [{"ID": "old", "Status": "Enabled", "Filter": {"Prefix": "a"}, "Expiration": {"Days": 1}}]}
REPLICATION = {"Rules": [{"Status": "Enabled", "Prefix": "", "Destination": {"Bucket": "arn:aws:s3:::far"}}]}


class Described:
    """A client that knows only the document. `names` are the values of parameters that a call needs."""

    def __init__(self, cluster, app, document, **names) -> None:
        self._cluster, self._app, self.names = cluster, app, names
        self._components = document["components"]
        self._operations = {
            operation["operationId"]: (method.upper(), path, operation)
            for path, methods in document["paths"].items()
            for method, operation in methods.items()
        }

    async def __call__(self, name, body=None, /, *, may_fail=False, **given):
        method, path, operation = self._operations[name]
        query = {each["name"]: each["required"] for each in operation["parameters"] if each["in"] == "query"}
        values = self.names | given
        sent = {each: values[each] for each, required in query.items() if required or each in given}
        if isinstance(body, dict):
            self._check(operation["requestBody"]["content"]["application/json"], body)
            body = json.dumps(body).encode()
        answer = await self._cluster.call(method, f"{path.format(**values)}?{urlencode(sent)}", body, app=self._app)
        assert answer.status < 400 or may_fail, (name, answer.body)
        content = operation["responses"][str(answer.status) if answer.status < 400 else "default"].get("content", {})
        if method == "HEAD" or not answer.body:
            assert not content, name
        elif answer.headers["content-type"] == "application/json":
            self._check(content["application/json"], answer.json)
            return answer.json
        else:
            assert answer.headers["content-type"].partition(";")[0] in content
        return None

    def _check(self, media, value) -> None:
        """A field that the schema lacks counts as an error too."""
        closed = {name: {"additionalProperties": False} | each for name, each in self._components["schemas"].items()}
        Draft202012Validator(media["schema"] | {"components": {"schemas": closed}}).validate(value)

    async def read_everything(self) -> None:
        """Call each GET and HEAD, also those that this test does not know."""
        for name, (method, _, operation) in self._operations.items():
            needed = {each["name"] for each in operation["parameters"] if each["required"]}
            if method in ("GET", "HEAD") and name != "list_changes":
                await self(name, may_fail=True, **dict.fromkeys(needed - self.names.keys(), "nothing"))


async def described(cluster, app, **names):
    return Described(cluster, app, (await cluster.call("GET", "/openapi.json", app=app)).json, **names)


@pytest.mark.exhaustive
async def test_the_rest_api_does_what_its_document_says() -> None:
    async with running_cluster() as cluster:
        call = await described(cluster, cluster.apps.object, bucket="box", key="a/b", part=1)
        target = {
            "name": "far",
            "url": f"s3+http://127.0.0.1:{free_loopback_ports(1)[0]}/far",
            "user": "KEY",
            "secret": "secret",
        }
        await cluster.call("POST", "/targets", json.dumps(target).encode(), app=cluster.apps.operator)
        await call.read_everything()  # errors
        await call("create_bucket", {"copies": 2})
        await call("put_versioning", {"versioning": "enabled"})
        await call("put_feed", {"feed": True})
        await call("put_lock", {"default": None})
        await call("put_quota", {"bytes_max": 1 << 30})
        await call("put_copies", {"copies": 3})
        await call("put_encryption", {"mode": "SSE-S3"})
        await call("encrypt_existing")
        await call("put_compression", {"compress": True})
        await call("put_website", {"index": "index.html"})
        await call("put_access", {"access": "private"})
        await call("put_policy", POLICY)
        await call("make_public", folder="a/")
        for name in ("plan_removal", "announce_removal"):
            assert (await call(name, {"prefixes": ["a/"]}))["changes"]
        await call("put_lifecycle", LIFECYCLE)
        await call("put_replication", REPLICATION)
        await call("check_replication")
        await call("cancel_replication_verification")
        await call("verify_replication", {"read": True})
        call.names["upload"] = (await call("create_upload"))["upload_id"]
        await call("put_object", b"text")
        part = await call("put_part", b"part")
        await call("put_hold")
        await call("put_retention", {"mode": "GOVERNANCE", "until": "2099-01-01T00:00:00Z"})
        await call.read_everything()
        assert (await call("get_object", metadata="true"))["legal_hold"]
        assert (await call("list_changes", since="start", wait=0))["changes"]
        await call("complete_upload", {"parts": [{"number": 1, "etag": part["etag"]}]})
        put = {"op": "put", "bucket": "box", "key": "a/c", "base64": "AA==", "if_none_match": "*"}
        copy = {"op": "copy", "bucket": "box", "key": "a/d", "source": {"key": "a/b"}}
        assert (await call("run_transaction", {"operations": [put, copy]}))["results"]
        assert (await call("run_transaction", {"operations": [put]}, may_fail=True))["operation"] == 0
        assert (await call("plan_lifecycle", LIFECYCLE, days=9))["due"]
        await call("abort_upload", upload=(await call("create_upload"))["upload_id"])
        for name in ("hold", "retention", "object", "policy", "website", "lifecycle", "replication", "encryption"):
            await call(f"delete_{name}")
        await call("create_bucket", bucket="empty")
        await call("delete_bucket", bucket="empty")


async def test_the_operator_api_does_what_its_document_says() -> None:
    async with running_cluster() as cluster:
        call = await described(cluster, cluster.apps.operator, name="ann", bucket="default")
        await call("add_user", {"name": "ann"})
        await call("add_user", {"name": "app", "buckets": ["default"], "rights": ["read"]})
        await call("change_user", {"grants": [{"buckets": ["default"], "rights": ["all"]}]}, name="app")
        key = (await call("add_key", {"expires": "2099-01-01T00:00:00Z"}))["access_key"]
        await call("change_key", {"active": False}, access_key=key)
        await call("change_user_quota", {"objects_max": 5})
        await call("add_named_key", {"name": "ann"})
        await call("change_named_key", {"users": ["app"]})
        await call("rotate_named_key")
        await call("add_target", {"name": "ann", "url": "http://127.0.0.1:1/"})
        await call("change_target", {"allow": ["*"]})
        await call("set_rule", {"id": "r", "target": "ann", "events": ["s3:ObjectCreated:*"]})
        await call("skip_events", {"all": True})
        await call("check_policy", {"Statement": {"Effect": "Allow", "Action": "s3:Typo", "Resource": "*"}})
        await call("explain", action="s3:ListBucket", resource="default", user="app")
        await call("list_users", details="true")
        await call.read_everything()
        await call("remove_rule", id="r")
        await call("remove_key", access_key=key)
        for name in ("target", "named_key", "user"):
            await call(f"remove_{name}")
