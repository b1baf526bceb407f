"""`trilith website` on a served cluster."""

import json

from tests.api.cli.served import commands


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
