"""An export destroys, weakens and exposes nothing at a target that has data and protections of its own."""

import pytest

from api.cli.exporting import s3_command
from api.migration.exporting.options import Options
from api.migration.exporting.run import Export
from cluster.errors import Unavailable
from tests.api.migration.exporting.proxy import proxy, refusal
from tests.api.migration.importing.between_clusters import blocking
from tests.http_response import HttpResponse
from tests.migration import exporting
from tests.migration.export_oracle import contents, list_buckets, read_bucket
from tests.migration.exporting import HOLD, WITH_LOCK, empty_cluster, export, run_command, set_policy, statement
from tests.migration.filling import admin, configure, put
from trilith._client.settings import ConnectionSettings

pytestmark = pytest.mark.exhaustive

DELETE = ("--delete", "--yes")


@pytest.fixture
async def unmounted():
    """The cluster that a server creates if it starts without its volume."""
    async with empty_cluster("unmounted") as store:
        yield store


def fill(store, *paths):
    for path in paths:
        put(store, path, path.encode() * (path.count("/") > 1))


def keys_in(store, bucket):
    return {key for key, _ in contents(read_bucket(store, bucket))}


def error_code(report):
    return report["error"]["code"]


@blocking
def test_a_cluster_refuses_to_export_to_itself_under_any_url(here):
    fill(here, "/shop", "/shop/invoice")

    def hide_ports(request):
        return request.path.startswith("/.well-known/") and refusal(403, "AccessDenied")

    with proxy(here, hide_ports, hides_trilith=False) as proxied:
        for alias in (here, here._replace(url=here.url.replace("127.0.0.1", "localhost")), proxied):
            assert error_code(export(here, alias, *DELETE, code=1)) == "SameStore"


@blocking
def test_delete_removes_only_what_the_cluster_once_had_unless_the_bucket_is_named(here, there):
    fill(here, "/shop", "/shop/old", "/shop/both", "/gone", "/gone/old", "/shared", "/shared/old")
    fill(there, "/shop", "/shop/theirs", "/shared", "/theirs")
    put(there, "/shop/both", b"their own")
    assert [*export(here, there, code=8)["errors"]] == ["shop/both"]
    for path in ("/shop/old", "/gone/old", "/gone", "/shared/old", "/shared"):
        here.must("DELETE", path)

    plan = export(here, there, "--delete", "--plan", code=8)
    assert {*plan["kept"]["first"]} == {"bucket shared", "bucket theirs", "shop/theirs version null"}
    assert ([*plan["surplus"]["first"]], plan["surplus_versions"]["count"]) == (["bucket gone"], 3)
    assert export(here, there, *DELETE, code=8)["deleted"] == 3
    assert list_buckets(there) == {"shop", "shared", "theirs"}
    assert (keys_in(there, "shop"), there.must("GET", "/shop/both").body) == ({"both", "theirs"}, b"their own")

    export(here, there, *DELETE, *(f"--make-equal={name}" for name in ("shop", "shared", "theirs")))
    assert (list_buckets(there), contents(read_bucket(there, "shop"))) == ({"shop"}, {("both", b"/shop/both")})


@pytest.mark.parametrize("keeps_ids", [True, False])
@blocking
def test_a_key_with_a_foreign_version_is_not_touched_until_the_bucket_is_named(here, there, keeps_ids):
    fill(there, "/shop", "/shop/hidden", "/shop/older")
    fill(here, "/shop")
    exporting.set_versioning(here, "shop")
    for key in ("hidden", "older", "newer", "ours"):
        put(here, f"/shop/{key}", b"ours")
    here.must("DELETE", "/shop/hidden")
    fill(there, "/shop/newer")
    before = read_bucket(there, "shop").objects
    with proxy(there, hides_trilith=not keeps_ids) as target:
        for words in ((), DELETE):
            report = export(here, target, *words, code=8)
            assert (report["present"], sorted(report["errors"])) == (1, ["shop/hidden", "shop/newer", "shop/older"])
            assert read_bucket(there, "shop").objects.items() >= before.items()
        export(here, target, *DELETE, "--make-equal=shop")
    assert contents(read_bucket(there, "shop")) == contents(read_bucket(here, "shop"))


def set_tag(store, path, name):
    configure(store, path, "tagging", "Tagging", f"<TagSet><Tag><Key>{name}</Key><Value>1</Value></Tag></TagSet>")


@pytest.mark.parametrize("keeps_ids", [True, False])
@blocking
def test_foreign_headers_and_tags_stay_on_an_object_with_the_same_bytes(here, there, keeps_ids):
    own = {"content-type": "text/csv", "cache-control": "no-store", "x-amz-meta-a": "b", "x-amz-tagging": "a=b"}
    later = ("rewritten", "tagged", "tagged-and-changed")
    fill(here, "/shop", *(f"/shop/{key}" for key in (*own, *later, "same", "retagged")))
    set_tag(here, "shop/retagged", "old")
    fill(there, "/shop", "/shop/same")
    for name, value in own.items():
        put(there, f"/shop/{name}", f"/shop/{name}", {name: value})
    with proxy(there, hides_trilith=not keeps_ids) as target:
        assert {*export(here, target, code=8)["errors"]} == {f"shop/{key}" for key in own}
        put(there, "/shop/rewritten", "/shop/rewritten", {"x-amz-meta-a": "b"})
        for store, key in ((there, "tagged"), (there, "tagged-and-changed"), (here, "retagged")):
            set_tag(store, f"shop/{key}", "new")
        put(here, "/shop/tagged-and-changed", b"changed")
        foreign = {key: one for key, one in read_bucket(there, "shop").objects.items() if key in (*own, *later)}
        report = export(here, target, code=8)
        assert (report["retagged"], {*report["errors"]}) == (1, {f"shop/{key}" for key in foreign})
        for key in (*own, "rewritten"):
            here.must("DELETE", f"/shop/{key}")
        export(here, target, *DELETE, code=8)
        assert read_bucket(there, "shop").objects.items() >= foreign.items()
        export(here, target, *DELETE, "--make-equal=shop")
    assert read_bucket(there, "shop").objects == read_bucket(here, "shop").objects


@blocking
def test_an_empty_cluster_at_the_same_url_deletes_nothing(here, there, unmounted):
    serving = [here]

    def switch(request):
        target = request.path + "?" + "&".join(f"{name}={value}" for name, value in request.query.items())
        return serving[0] is unmounted and unmounted.fetch(target, request.method, request.body, request.headers)

    fill(here, "/shop", "/shop/invoice")
    with proxy(here, switch, hides_trilith=False) as source:
        export(source, there)
        serving[0] = unmounted
        assert export(source, there, *DELETE, code=8)["deleted"] == 0
        fill(unmounted, "/shop")
        assert export(source, there, *DELETE, code=8)["deleted"] == 0
        assert error_code(export(source, there, *DELETE, "--make-equal=shop", code=1)) == "EmptyCluster"
    assert keys_in(there, "shop") == {"invoice"}


@blocking
def test_a_registered_target_stays_even_if_it_is_named(here, there, tmp_path):
    fill(here, "/vault", "/vault/replica", "/vault/other")
    export(here, there)
    fill(there, "/vault/backup")
    here.must("DELETE", "/vault/replica")
    (tmp_path / "secret").write_text(there.key[1])
    url = f"s3+{there.url.replace('127.0.0.1', 'localhost')}/vault"
    done = run_command(
        here, "target", "add", "offsite", url, "--login", there.key[0], f"--password-file={tmp_path}/secret"
    )
    assert done.exit_code == 0, done.output

    assert ["target offsite" in why for why in export(here, there, *DELETE, code=8)["kept"].values()] == [True, True]
    with proxy(there, hides_trilith=False) as alias:
        assert error_code(export(here, alias, *DELETE, "--make-equal=vault", code=1)) == "RegisteredTarget"
    assert keys_in(there, "vault") == {"backup", "other", "replica"}


@blocking
def test_delete_spares_a_replication_target_under_another_address(here, there, tmp_path, monkeypatch):
    def must(*words):
        assert (done := run_command(here, *words)).exit_code == 0, done.output

    def fail(_cluster):
        raise Unavailable("NotConnected", "the operator port does not respond")

    fill(here, "/vault", "/vault/copy", "/shop", "/shop/copy", "/origin")
    (tmp_path / "secret").write_text(there.key[1])
    with proxy(there, hides_trilith=False) as alias:
        export(here, alias)
        for path in ("/vault/copy", "/shop/copy"):
            here.must("DELETE", path)
        login = f"--login={there.key[0]}", f"--password-file={tmp_path}/secret"
        must("target", "add", "offsite", f"s3+{there.url}/vault", *login)
        [why] = export(here, alias, *DELETE, code=8)["kept"].values()
        assert "may be this cluster's target offsite" in why
        assert (keys_in(there, "vault"), keys_in(there, "shop")) == ({"copy"}, set())

        here.must("DELETE", "/vault")
        export(here, alias, *DELETE, code=8)
        must("bucket", "set", "origin", "--versioning")
        must("replication", "add", "origin", "offsite")
        monkeypatch.setattr(s3_command, "_read_registered_targets", fail)
        assert "may be a replication target" in str(export(here, alias, *DELETE, code=8))
    assert keys_in(there, "vault") == {"copy"}


@blocking
def test_locks_need_bypass_and_no_deletion_relies_on_a_refusal(here, there):
    deletions = []

    def watch(request):
        if request.method == "DELETE":
            deletions.append(request.path)

    fill(here, "/shop", "/shop/invoice")
    put(there, "/vault", headers=WITH_LOCK)
    put(there, "/vault/held", b"1", HOLD)
    for mode in ("GOVERNANCE", "COMPLIANCE"):
        put(there, f"/vault/{mode}", b"1", exporting.retention(mode))
    with proxy(there, watch, hides_trilith=False) as target:
        assert export(here, target, "--delete", "--make-equal=vault", "--plan", code=8)["kept"]["count"] == 4
        assert export(here, target, *DELETE, "--make-equal=vault", code=8)["failed"] == 3
        assert deletions == []
        export(here, target, *DELETE, "--make-equal=vault", "--bypass", code=8)
    assert (sorted(deletions), keys_in(there, "vault")) == (["/vault/GOVERNANCE", "/vault/held"], {"COMPLIANCE"})


def protect(here, there):
    """Create buckets in both stores, and protect each in a different way at the target."""
    names = ("versioned", "retained", "blocked", "guarded")
    for name in names:
        for store in (here, there):
            put(store, f"/{name}", headers=WITH_LOCK if name == "retained" else {})
        fill(here, f"/{name}/a")
    exporting.set_versioning(there, "versioned")
    exporting.set_default_retention(there, "retained")
    exporting.block_public_access(there, "blocked")
    set_policy(there, "guarded", statement("Deny", "s3:DeleteObject", "guarded/*"))
    return names


@blocking
def test_the_protections_of_the_target_stay_until_the_owner_names_the_bucket(here, there):
    def protections():
        return [read_bucket(there, name).protections for name in names]

    names = protect(here, there)
    before = protections()
    for words, sent in (((), 4), (DELETE, 0)):
        report = export(here, there, *words, code=8)
        assert (report["sent"], report["weakened"], [*report["errors"]]) == (sent, {}, ["retained/a"])
        assert protections() == before
        assert [line.partition(":")[0] for line in report["left_out"]] == ["guarded", "retained", "versioned"]

    named = ["--delete", *(f"--make-equal={name}" for name in names)]
    planned = export(here, there, *named, "--plan", code=None)["weakened"]
    assert [label.rpartition(" ")[2] for label in planned] == sorted(names)
    assert export(here, there, *named, "--yes", code=8)["weakened"].keys() == planned.keys()
    assert all(old - new for old, new in zip(before, protections(), strict=True))


@blocking
def test_a_protection_that_the_confirmed_plan_did_not_list_stays(here, there):
    for store in (here, there):
        fill(store, "/shop", "/shop/invoice")
    stores = (ConnectionSettings(one.url, *one.key) for one in (here, there))
    with Export(*stores, Options(deletes=True, equal_buckets=["shop"])) as running:
        assert running.plan().weakened == {}
        exporting.set_versioning(there, "shop")
        running.run()
    assert there.must("GET", "/shop", {"versioning": ""}).value("Status") == "Enabled"


@blocking
def test_private_objects_are_not_sent_into_a_public_bucket(here, there):
    fill(here, "/site", "/site/wages", "/shop", "/shop/invoice")
    fill(there, "/site")
    set_policy(there, "site", statement("Allow", "s3:GetObject", "site/*"))
    report = export(here, there, *DELETE, code=8)
    assert report["errors"]["site"].startswith("PublicAtTarget")
    assert (report["present"], report["in_cluster"], keys_in(there, "site")) == (1, 2, set())
    export(here, there, *DELETE, "--make-equal=site")
    assert (keys_in(there, "site"), read_bucket(there, "site").public) == ({"wages"}, set())


@pytest.mark.parametrize("prefix", ["/shop/", "/shop/b"])
@blocking
def test_anonymous_requests_detect_access_that_no_setting_shows(here, there, prefix):
    def serve_to_everybody(request):
        return (
            "authorization" not in request.headers
            and request.path.startswith(prefix)
            and there.send("GET", request.path)
        )

    fill(here, "/shop", "/shop/a", "/shop/b", "/shop/b2")
    with proxy(there, serve_to_everybody) as target:
        assert export(here, target, "--jobs=1", code=8)["errors"]["shop"].startswith("PublicAtTarget")
    assert keys_in(there, "shop") == (set() if prefix == "/shop/" else {"a"})


@blocking
def test_a_bucket_is_closed_again_if_the_target_grants_more_than_its_policy_says(here, there):
    def list_if_public(request):
        is_public = "authorization" not in request.headers and there.send("GET", "/site", {"policy": ""}).status == 200
        return is_public and "list-type" in request.query and HttpResponse(200, {}, b"<ListBucketResult/>")

    fill(here, "/site", "/site/page")
    set_policy(here, "site", statement("Allow", "s3:GetObject", "site/*"))
    with proxy(there, list_if_public) as target:
        assert "its grants were revoked" in export(here, target, code=8)["errors"]["site"]
    assert read_bucket(there, "site").public == set()


@blocking
def test_an_older_version_is_never_public_while_it_is_copied(here, there):
    seen = set()

    def read_after_each_write(request):
        response = request.forward()
        if (found := there._replace(key=None).send("GET", "/site/page")).status == 200:
            seen.add(found.body)
        return response

    fill(here, "/site")
    exporting.set_versioning(here, "site")
    set_policy(here, "site", statement("Allow", "s3:GetObject", "site/*"))
    with proxy(there, read_after_each_write, hides_trilith=False) as target:
        export(here, target)
        for body in (b"a mistake", b"corrected"):
            put(here, "/site/page", body)
        export(here, target)
    assert seen == {b"corrected"}


def set_expiry(store, bucket):
    rule = "<Rule><ID>all</ID><Status>Enabled</Status><Filter/><Expiration><Days>1</Days></Expiration></Rule>"
    configure(store, bucket, "lifecycle", "LifecycleConfiguration", rule)


@blocking
def test_the_plan_lists_the_settings_that_the_export_sets_and_leaves_out(here, there):
    fill(here, "/site", "/site/page")
    fill(there, "/site", "/site/theirs")
    exporting.set_versioning(here, "site")
    set_expiry(here, "site")
    set_policy(here, "site", statement("Allow", "s3:GetObject", "site/*"))
    plan = export(here, there, "--plan", code=8)
    assert (plan["changed"], len(plan["left_out"])) == (["versioning of site, which is enabled"], 2)
    assert plan["left_out"] == export(here, there, code=8)["left_out"]
    plan = export(here, there, "--delete", "--make-equal=site", "--plan")
    assert sorted(plan["changed"]) == ["lifecycle rules of site", "the policy of site"]


@blocking
def test_the_plan_names_the_older_versions_that_a_public_bucket_cannot_get(here, there):
    fill(here, "/site")
    exporting.set_versioning(here, "site")
    set_policy(here, "site", statement("Allow", "s3:GetObject", "site/*"))
    export(here, there)
    fill(there, "/site/theirs")
    fill(here, "/site/page", "/site/page", "/site/single")
    plan, report = export(here, there, "--plan", code=8), export(here, there, code=8)
    assert (plan["buckets"][0]["objects"], plan["failed"]["first"]) == (report["sent"], report["errors"])
    assert (report["sent"], [*report["errors"]]) == (1, ["site/page"])


@blocking
def test_the_report_explains_foreign_items_once_and_warns_of_a_foreign_expiry(here, there):
    fill(here, "/shop", "/shop/invoice")
    fill(there, "/shop", "/theirs")
    set_expiry(there, "shop")
    said = run_command(here, "export", "s3", there.url, target=there).stdout
    assert (said.count("nothing shows"), "you can switch" in said) == (1, False)
    assert "--delete --make-equal theirs would delete the bucket" in said
    assert said.endswith("its lifecycle rules can delete the exported objects in shop\n")


@blocking
def test_make_equal_refuses_the_old_name_of_a_renamed_bucket(here, there):
    done = run_command(here, "export", "s3", there.url, "--rename=shop=new", *DELETE, "--make-equal=shop", target=there)
    assert (done.exit_code, "which is new" in done.stderr) == (2, True)


@blocking
def test_a_setting_that_the_target_lacks_is_reported_as_not_set(here, there):
    fill(here, "/site", "/site/page")
    set_policy(here, "site", statement("Allow", "s3:GetObject", "site/*"))
    with proxy(there, lambda request: "policy" in request.query and refusal(501, "NotImplemented")) as target:
        [line] = export(here, target, code=8)["left_out"]
    assert line == "site: the policy: not set, because the target does not support this setting"


@blocking
def test_a_quota_is_exported_and_a_foreign_quota_stays(here, there):
    def quota(store, name):
        return store.must("GET", "/minio/admin/v3/get-bucket-quota", {"bucket": name}).json["size"]

    fill(here, "/ours", "/theirs")
    fill(there, "/theirs")
    for store, name, size in ((here, "ours", 1000), (here, "theirs", 2000), (there, "theirs", 3000)):
        admin(store, "set-bucket-quota", {"bucket": name}, {"size": size, "quotatype": "hard"})
    [line] = export(here, there, *DELETE, code=8)["left_out"]
    assert (line.startswith("theirs: the quota"), quota(there, "ours"), quota(there, "theirs")) == (True, 1000, 3000)
