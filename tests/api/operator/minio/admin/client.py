"""A client of MinIO's admin API, whose bodies are not encrypted."""

import hashlib
import json
import time
from urllib.parse import quote, urlencode

from api.protocols.s3.auth.signer import sign_headers
from cluster.identity import Credentials
from tests.api.protocols.s3.signed_client import Client
from tests.api.whole_cluster import ACCESS, SECRET

ATTACH, DETACH = "POST idp/builtin/policy/attach", "POST idp/builtin/policy/detach"
PASSWORD = "long-enough"


class Admin:
    def __init__(self, cluster, access=ACCESS, secret=SECRET, token=""):
        self.token = {"x-amz-security-token": token} if token else {}
        self.cluster, self.key = cluster, Credentials(access, secret)

    async def __call__(self, route, body="", expect=200, sent=None, region="", **query):
        method, name = route.split()
        data = (body if isinstance(body, str) else json.dumps(body)).encode()
        target = f"/minio/admin/v3/{name}?{urlencode(sorted(query.items()), doseq=True, quote_via=quote)}"
        headers = {"host": "test", "x-amz-content-sha256": hashlib.sha256(data).hexdigest(), **self.token}
        headers |= sign_headers(self.key, method, target, headers, time.time(), "s3", region=region)
        response = await self.cluster.call(method, target, sent or data, headers, key=None)
        assert response.status == expect, (route, response.body)
        return response.json if response.body else None

    async def user(self, name, *policies, secret=PASSWORD, expect=200):
        await self("PUT add-user", {"secretKey": secret}, expect, accessKey=name)
        if policies:
            await self(ATTACH, {"user": name, "policies": policies})
        return Admin(self.cluster, name, secret)

    async def service_account(self, expect=200, **body):
        made = (await self("PUT add-service-account", body, expect)).get("credentials")
        return made and Admin(self.cluster, made["accessKey"], made["secretKey"])

    async def may(self, method, path="/default/k"):
        return (await Client(self.cluster, self.key.access_key, self.key.secret_key)(method, path)).status == 200
