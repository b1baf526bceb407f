"""Every route of the REST API and the operator API is in its OpenAPI document."""

from collections import Counter

import api.app
from api.core.access.policies.actions import CLUSTER_ACTIONS
from api.operator.app import operator_app
from api.protocols.rest.app import rest_app
from api.runtime.openapi.operations import ANY_KEY, openapi_operation_of
from tests.api.whole_cluster import refused, running_cluster

REMEDY = (
    "write `@described(...)` directly above each of these functions; api/runtime/openapi/operations.py has its "
    "arguments"
)


async def test_every_route_is_described(monkeypatch) -> None:
    apps = []
    monkeypatch.setattr(api.app, "operator_app", lambda *given: apps.append(operator_app(*given)) or apps[-1])
    async with running_cluster(chunkds=1) as cluster:
        views = {name: view for app in apps for name, view in app.view_functions.items()}
        handlers = [view for name, view in views.items() if not name.startswith("console.")]
        of_rest = rest_app().view_functions.values()
        missing = [each for each in (*handlers, *of_rest) if openapi_operation_of(each) is None]
        assert not missing, REMEDY
        assert all(openapi_operation_of(each).action for each in of_rest), "each view of the REST API needs an action"
        of_minio = {"trilith:ManageSettings", "trilith:Restart"}
        assert {openapi_operation_of(each).action for each in handlers} | of_minio == {"", ANY_KEY, *CLUSTER_ACTIONS}
        for app in (cluster.apps.object, cluster.apps.operator):
            paths = (await cluster.call("GET", "/openapi.json", app=app)).json["paths"]
            names = Counter(each["operationId"] for methods in paths.values() for each in methods.values())
            assert not [name for name, count in names.items() if count > 1], "give these another name in `@described`"
        refused(await cluster.call("GET", "/openapi.json", key=None, app=cluster.apps.operator), 401, "Unauthorized")
