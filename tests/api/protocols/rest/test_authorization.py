"""Authorization runs before every view of the REST API, and denies by default."""

import re

import pytest

from api.protocols.rest.app import rest_app
from api.runtime.openapi.operations import openapi_operation_of
from tests.api.whole_cluster import running_cluster


async def test_no_view_runs_for_a_caller_without_permissions(monkeypatch) -> None:
    async def undescribed_view(**_arguments):
        pytest.fail("the view ran")

    app = rest_app()
    monkeypatch.setitem(app.view_functions, "objects.objects.get_object", undescribed_view)
    async with running_cluster(chunkds=0) as cluster:
        await cluster.put("/buckets/other")
        user = {"name": "ann", "buckets": ["other"], "rights": ["read"]}
        added = await cluster.done("POST", "/users", user, app=cluster.apps.operator)
        ann = {"authorization": f"Bearer {added['access_key']}:{added['secret_key']}"}
        assert (await cluster.call("GET", "/buckets/other/objects/k", key=ann)).status == 403
        for rule in (rule for rule in app.url_map.iter_rules() if "bucket" in rule.arguments):
            path = re.sub("<.*?>", "1", rule.rule.replace("<name:bucket>", "default")) + "?key=k"
            operation = openapi_operation_of(app.view_functions[rule.endpoint])
            for method in rule.methods:
                assert (await cluster.call(method, path, key=None)).status == 401, (method, path)
                if not (operation and operation.authorized_by_view):
                    assert (await cluster.call(method, path, key=ann)).status == 403, (method, path)
