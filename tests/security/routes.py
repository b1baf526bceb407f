"""Every route of both ports, for requests with wrong credentials or none."""

from collections.abc import Iterator
from typing import Any

from tests.api.whole_cluster import WholeCluster

OPERATOR_ROUTES = [
    ("GET", "/status"),
    ("GET", "/metrics"),
    ("GET", "/users"),
    ("POST", "/users"),
    ("PUT", "/users/ann"),
    ("DELETE", "/users/ann"),
    ("POST", "/users/ann/keys"),
    ("PUT", "/keys/ANNKEY"),
    ("DELETE", "/keys/ANNKEY"),
    ("GET", "/users/ann/quota"),
    ("PUT", "/users/ann/quota"),
    ("POST", "/access/check"),
    ("POST", "/access/explain"),
]
MISSING_ROUTES = [
    ("GET", "/nowhere"),
    ("POST", "/status"),
    ("PUT", "/users"),
    ("GET", "/users/nowhere/at/all"),
    ("GET", "/keys"),
    ("GET", "/minio/v2/metrics/cluster"),
    ("GET", "/minio/admin/v3/info"),
    ("POST", "/minio/health/live"),
    ("GET", "/debug/pprof/profile"),
]
"""Routes that the operator port lacks, such as those for profiles in comparable stores."""

OBJECT_ROUTES = [
    ("GET", "/objects"),
    ("GET", "/objects/k"),
    ("HEAD", "/objects/k"),
    ("PUT", "/objects/k"),
    ("DELETE", "/objects/k"),
    ("POST", "/objects/k"),
    ("GET", "/buckets"),
    ("GET", "/buckets/default"),
    ("PUT", "/buckets/new"),
    ("DELETE", "/buckets/default"),
    ("GET", "/buckets/default/policy"),
    ("GET", "/buckets/default/objects"),
    ("GET", "/buckets/default/objects/k"),
    ("GET", "/buckets/default/nowhere"),
]
"""Routes of the REST API, which takes the same keys."""

HEALTH_ROUTES = [("GET", f"/minio/health/{name}") for name in ("live", "ready", "cluster", "cluster/read")]


def keyed_routes(cluster: WholeCluster) -> Iterator[tuple[Any, str, str]]:
    """App, method and path of each route that takes a key."""
    for method, path in OPERATOR_ROUTES + MISSING_ROUTES:
        yield cluster.apps.operator, method, path
    for method, path in OBJECT_ROUTES:
        yield cluster.apps.object, method, path
