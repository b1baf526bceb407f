"""`trilith website` on a served cluster."""

import json

from cluster.config import S3Config
from tests.api.cli.served import commands
from tests.api.protocols.s3.signed_client import Client
from tests.api.users import ANN_SECRET, cluster_of_ann_and_bob
from tests.api.whole_cluster import ACCESS, SECRET, refused


async def test_a_folder_is_published_updated_and_revoked(tmp_path):
    site = tmp_path / "site"
    (site / "about").mkdir(parents=True)
    async with commands() as (trilith, cluster):

        def visit(path):
            return cluster.call("GET", path, headers={"host": "blog.s3-website.localhost"}, key=None)

        assert "has no index.html" in (await trilith("website", "blog", str(site), code=1)).stderr
        await trilith("website", "blog", code=3)  # and no bucket was made
        for name in ("index.html", "about/index.html", "404.html"):
            (site / name).write_text(name)
        port = trilith.environment["AWS_ENDPOINT_URL"].rpartition(":")[2]
        assert (await trilith("website", "blog", str(site))).stdout == (
            f"http://blog.s3-website.localhost:{port}/\n  index page index.html, error page 404.html\n"
        )
        page = await visit("/about/")
        assert (page.body, page.headers["content-type"].partition(";")[0]) == (b"about/index.html", "text/html")

        (site / "about/index.html").unlink()
        assert "1 changed, 2 unchanged" in (await trilith("website", "blog", str(site), "--delete")).stderr
        assert (await visit("/about/")).body == b"404.html"
        changed = json.loads((await trilith("website", "blog", "--error", "index.html", "--json")).stdout)
        assert changed["website"] == {"index": "index.html", "error": "index.html"}
        assert (await trilith("website", "blog", "--off")).stdout == "blog is not a website\n"
        assert (await visit("/")).status == 404


async def test_private_objects_are_not_published_by_accident(tmp_path):
    (tmp_path / "index.html").write_text("home")
    async with commands() as (trilith, cluster):
        await cluster.put("/objects/secret", b"1")
        assert "--public lets everybody" in (await trilith("website", "default", str(tmp_path), code=1)).stderr
        assert (await cluster.call("GET", "/default/secret", key=None)).status == 403
        await trilith("website", "default", str(tmp_path), "--public")
        assert (await cluster.call("GET", "/default/secret", key=None)).status == 200


async def test_a_website_shows_neither_a_listing_nor_hidden_files_and_closes_again(tmp_path):
    for name in ("index.html", ".env", ".git/config", "a/.htpasswd", ".well-known/security.txt"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(name)
    async with commands() as (trilith, cluster):

        async def statuses():
            paths = ("/blog/index.html", "/blog/.well-known/security.txt", "/blog?list-type=2")
            return [(await cluster.call("GET", path, key=None)).status for path in paths]

        assert ".env, .git, .htpasswd" in (await trilith("website", "blog", str(tmp_path))).stderr
        assert (await cluster.get("/buckets/blog")).json["objects"] == 2
        assert await statuses() == [200, 200, 403]
        await trilith("website", "blog", "--off")
        assert await statuses() == [403, 403, 403]

        await cluster.done("PUT", "/buckets/blog/website?public=true", {"index": "index.html"})
        assert await statuses() == [200, 200, 403]
        assert (await Client(cluster, ACCESS, SECRET)("DELETE", "/blog?website")).status == 204
        assert await statuses() == [403, 403, 403]

        await trilith("bucket", "set", "blog", "--access", "public-read")
        assert "may also list blog" in (await trilith("website", "blog", str(tmp_path))).stderr
        assert "--access private" in (await trilith("website", "blog", "--off", code=1)).stderr
        await cluster.done("PUT", "/buckets/blog/website", {"index": "index.html"})  # as release 0.5 has published
        await trilith("website", "blog", str(tmp_path))
        assert await statuses() == [200, 200, 403]


async def test_no_other_account_can_take_the_host_name_of_a_website():
    async with cluster_of_ann_and_bob(s3=S3Config(websites=("www.example.com",))) as cluster:
        ann = {"authorization": f"Bearer ANNKEY:{ANN_SECRET}"}
        refused(await cluster.call("PUT", "/buckets/www.example.com", key=ann), 403, "AccessDenied")
        await cluster.done("PUT", "/buckets/www.example.org", key=ann)
        await cluster.done("PUT", "/buckets/www.example.com")
