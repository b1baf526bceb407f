"""Commands with the key of an administrator, and with the temporary credentials of a role."""

import json

import pytest

from tests.api.cli.served import NO_KEYS, Trilith
from tests.api.operator.administrators import Person
from tests.api.operator.console.issuer_sign_in import cluster_with, sign_in
from tests.api.protocols.iam.issuer import running_issuer
from tests.api.served_cluster import served


@pytest.mark.slow
async def test_an_administrator_from_an_issuer_adds_a_reader_who_can_change_nothing() -> None:
    with running_issuer() as issuer:
        issuer.claims = {"sub": "ann", "groups": ["admins"]}
        async with cluster_with(issuer) as cluster, served(cluster) as s3, served(cluster, operator=True) as port:
            ann, objects, operator = Person(cluster), ("--endpoint", s3.endpoint), ("--endpoint", port.endpoint)
            await sign_in(ann, issuer)
            keys = (await ann.call("GET", "/credentials")).json
            names = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")
            admin = Trilith(NO_KEYS | dict(zip(names, keys.values(), strict=True)))
            await admin("bucket", "add", "photos", *objects)
            made = json.loads((await admin("user", "add", "ben", "--no-permissions", "--json", *operator)).stdout)
            await admin("policy", "attach", "ClusterReadOnly", "--user", "ben", *objects)

            # The session token stays in the environment, and must not spoil the other key.
            ben = Trilith(admin.environment | {names[0]: made["access_key"], names[1]: made["secret_key"]})
            assert "ClusterReadOnly" in (await ben("user", "list", *operator)).stdout
            assert "trilith:ManageUsers" in (await ben("user", "add", "eve", *operator, code=4)).stderr
            for name, endpoint, path in (("rest", objects, "/buckets"), ("operator", operator, "/status")):
                assert path in json.loads((await ben("openapi", name, *endpoint)).stdout)["paths"]
