"""A bucket that is published as a website."""

import json

HOST = "site.s3-website.localhost:9000"
PAGES = {"index.html": b"home", "a b/index.html": b"folder", "404.html": b"sorry", "private/index.html": b"secret"}
READ = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::site/*"}
POLICY = {
    "Version": "2012-10-17",
    "Statement": [READ, READ | {"Effect": "Deny", "Resource": "arn:aws:s3:::site/private/*"}],
}


async def publish(cluster, **website):
    """Make the bucket `site`, which everybody may read but not list. Returns a function that visits it."""
    await cluster.put("/buckets/site")
    for key, body in PAGES.items():
        await cluster.put(f"/buckets/site/objects/{key.replace(' ', '%20')}", body, cache_control="max-age=600")
    assert (await cluster.call("PUT", "/buckets/site/policy", json.dumps(POLICY).encode())).status < 300
    await cluster.put("/buckets/site/website", json.dumps(website).encode())

    def visit(path, method="GET", **headers):
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        return cluster.call(method, path, headers={"host": HOST, **named}, key=None)

    return visit
