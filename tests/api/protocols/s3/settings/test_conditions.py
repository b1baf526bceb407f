"""With If-Match, a change of a bucket's CORS rules, tags or policy never overwrites what the client has not seen."""

import json
from base64 import b64encode
from hashlib import md5

import pytest
import trio

from tests.api.protocols.s3.signed_client import Client
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster


def cors(name):
    rule = f"<AllowedMethod>GET</AllowedMethod><AllowedOrigin>{name}</AllowedOrigin>"
    return f"<CORSConfiguration><CORSRule>{rule}</CORSRule></CORSConfiguration>"


def tags(name):
    return f"<Tagging><TagSet><Tag><Key>{name}</Key><Value/></Tag></TagSet></Tagging>"


def policy(name):
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    return json.dumps({"Statement": [statement | {"Resource": f"arn:aws:s3:::default/{name}"}]})


@pytest.mark.parametrize(("document", "query"), [(cors, "cors"), (tags, "tagging"), (policy, "")])
async def test_only_one_of_two_changes_of_the_same_version_succeeds(document, query):
    async with running_cluster() as cluster:

        async def send(method, name="", etag=None):
            body, headers = document(name).encode() if name else b"", {"if-match": etag} if etag else {}
            if query:
                headers |= {"content-md5": b64encode(md5(body).digest()).decode()} if body else {}
                return await Client(cluster, ACCESS, SECRET)(method, f"/default?{query}", body, headers)
            return await cluster.call(method, "/buckets/default/policy", body or None, headers)

        assert (await send("PUT", "first", "*")).status == 412
        assert (await send("PUT", "first", '"none"')).status < 300
        assert (await send("PUT", "again", '"none"')).status == 412
        etag, saved = (await send("GET")).headers["etag"], {}

        async def change(name):
            saved[name] = (await send("PUT", name, etag)).status

        async with trio.open_nursery() as nursery:
            for name in ("anns", "bobs"):
                nursery.start_soon(change, name)
        winner, loser = sorted(saved, key=saved.get)
        assert saved[loser] == 412
        assert (await send("DELETE", etag=etag)).status == 412
        current = await send("GET")
        assert winner.encode() in current.body
        assert (await send("DELETE", etag=current.headers["etag"])).status == 204
        assert (await send("GET")).status == 404
