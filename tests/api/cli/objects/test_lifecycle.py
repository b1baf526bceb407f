"""`trilith lifecycle` on a served cluster, and the files that it reads."""

import json

import pytest
from msgspec.structs import replace

from api.cli.objects.lifecycle import parse_lifecycle_file
from api.cli.options import read_json_or_xml_file
from api.core.operations import lifecycles
from api.core.operations.lifecycle import scan
from cluster.errors import Refused
from tests.api.cli.served import commands
from tests.api.whole_cluster import running_cluster

RULE = {"ID": "ü", "Filter": {"Prefix": "a/"}, "Status": "Enabled", "Expiration": {"Date": "2030-01-01T00:00:00.000Z"}}
JSON = json.dumps({"Rules": [RULE]}, indent=2, ensure_ascii=False)
XML = """<?xml version="1.0" encoding="UTF-8"?>
<LifecycleConfiguration xmlns="http://s3.amazonaws.com/doc/2006-03-01/">
  <!-- logs -->
  <Rule><Status> Enabled </Status><ID>ü</ID>
    <Filter>
      <Prefix>a/</Prefix>
    </Filter>
    <Expiration><Date>2030-01-01T00:00:00Z</Date></Expiration>
  </Rule>
</LifecycleConfiguration>"""


def dated(date):
    return json.dumps(RULE | {"Expiration": {"Date": date}})


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_forms_of_a_file_mean_the_same(encoding, tmp_path):
    empty = {"Transition": {}, "NoncurrentVersionExpiration": {}, "Filter": {"Prefix": "a/", "And": {}, "Tag": {}}}
    for text in (
        JSON.replace("\n", "\r\n"),
        json.dumps([RULE]),
        json.dumps({"Rules": [RULE | empty]}),
        json.dumps({"TransitionDefaultMinimumObjectSize": "all_storage_classes_128K", "Rules": [RULE]}),
        json.dumps({"ResponseMetadata": {"HTTPStatusCode": 200}, "Rules": [RULE]}),
        json.dumps({"Bucket": "b", "LifecycleConfiguration": {"Rules": [RULE]}}),
        json.dumps({"status": "success", "target": "old/b", "config": {"Rules": [RULE]}}),
        *map(dated, ("2030-01-01", "2030-01-01T00:00:00+00:00", "2030-01-01 01:00:00+01:00", 1893456000.0)),
        XML,
        f"\n  {XML}",
    ):
        (file := tmp_path / "rules").write_bytes(text.encode(encoding))
        document = read_json_or_xml_file(str(file), "rules")
        assert parse_lifecycle_file(document) == parse_lifecycle_file(JSON.encode()), text


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (JSON.replace('"Prefix"', '"prefix"'), "unknown field `prefix`"),
        (JSON.replace('"a/"', '"a/", "Prefix": ""'), "'Prefix' 2 times"),
        (JSON.replace('"a/"', "null"), "Prefix is null"),
        (JSON.replace('"a/"', '"a/",'), "line 6"),
        (JSON.replace("ü", "\\ud800"), "lifecycle configuration is not valid"),
        (dated(20300101), "'Date' must be like"),
        (dated("01/02/2030"), "'Date' must be like"),
        (
            json.dumps([RULE | {"Transitions": [{"Days": 1, "StorageClass": "GLACIER"}]}]),
            "Rule 1 ('ü'): Found mixed 'Date' and 'Days'",
        ),
        ("[" * 100_000, "not valid JSON"),
        ("{}", "missing required field `Rules`"),
    ],
    ids=range(10),
)
def test_a_file_that_could_be_misread_is_refused(text, message):
    with pytest.raises(Refused) as caught:
        parse_lifecycle_file(text.encode())
    assert message in caught.value.message


@pytest.mark.exhaustive
async def test_rules_are_added_shown_and_removed(tmp_path):
    async with commands() as (trilith, cluster):

        async def lifecycle(*words, code=0):
            return (await trilith("lifecycle", words[0], "default", *words[1:], code=code)).output

        await lifecycle("list", code=3)
        await lifecycle("set", "--expire-days", "9", "--prefix", "logs/")
        await lifecycle("set", "--expire-markers", "--abort-uploads-days", "2")
        await lifecycle("set", "--rule", "big", "--tag", "a=b=c", "--larger-than", "1K", "--expire-date", "2030-01-01")
        changed = await lifecycle("set", "--expire-days", "30", "--prefix", "logs/", "--keep-versions", "3")
        assert "replacing logs/*: delete objects after 9 days" in changed
        assert (await lifecycle("list")).splitlines()[:3] == [
            "logs/*: delete objects after 30 days; remove old versions but the newest 3",
            "all: remove delete markers that hide nothing; abort uploads after 2 days",
            "big (for a=b=c >1024B): delete objects from 2030-01-01 on",
        ]
        status = (await cluster.call("GET", "/status", app=cluster.apps.operator)).json
        assert status["notes"] == ["lifecycle: 1 bucket with rules, 1 being scanned; 0 expired so far"]
        stale = await cluster.call("DELETE", "/buckets/default/lifecycle", headers={"if-match": "0"})
        assert stale.status == 412

        saved = await lifecycle("list", "--json")
        (tmp_path / "saved").write_text(saved)
        await lifecycle("remove", "--rule", "big")
        await lifecycle("remove", "--rule", "big", code=3)
        assert "big" not in await lifecycle("list")
        await lifecycle("remove")
        await lifecycle("list", code=3)
        await lifecycle("set", str(tmp_path / "saved"))
        assert json.loads(await lifecycle("list", "--json"))["config"] == json.loads(saved)["config"]
        for wrong in ((), ("--prefix", "a/"), ("--expire-days", "0"), (str(tmp_path / "saved"), "--prefix", "a")):
            await lifecycle("set", *wrong, code=2)
        assert "--prefix is empty" in await lifecycle("set", "--expire-days", "1", "--prefix", "", code=2)


async def test_a_plan_lists_what_would_go_and_changes_nothing(monkeypatch):
    monkeypatch.setattr(scan, "STEP_ROWS", 2)
    monkeypatch.setattr(lifecycles, "PLAN_STEPS_MAX", 1)
    async with commands() as (trilith, cluster):
        await trilith("bucket", "set", "default", "--versioning")
        for key in ("a/1", "a/1", "a/1", "a/2", "b"):
            await cluster.put(f"/objects/{key}", b"12345")
        plan = ("lifecycle", "plan", "default", "--prefix", "a/", "--expire-days", "3", "--keep-versions", "1")
        today = (await trilith(*plan)).output.splitlines()
        assert (len(today), today[-1]) == (2, "would delete 1 old version (5 B); 4 examined")
        later = json.loads((await trilith(*plan, "--in-days", "4", "--json")).output)
        due = [(one["action"], one["key"]) for one in later["due"]]
        assert due == [("current", "a/1"), ("noncurrent", "a/1"), ("current", "a/2")]
        assert len((await cluster.get("/buckets/default/versions")).json["versions"]) == 5
        await trilith("lifecycle", "plan", "default", code=3)


@pytest.mark.parametrize(
    "part",
    [
        {"Filter": {"Prefix": []}},
        {"Filter": {"ObjectSizeGreaterThan": {}}},
        {"Filter": {"Tag": {"Key": None, "Value": None}}},
        {"Filter": {"And": {"Prefix": "a/", "Tags": None}}},
        {"NoncurrentVersionExpiration": {"NoncurrentDays": None, "NewerNoncurrentVersions": 1}},
        {"NoncurrentVersionExpiration": {"NoncurrentDays": 1, "NewerNoncurrentVersions": None}},
    ],
)
def test_a_limit_that_a_template_left_without_a_value_is_not_dropped(part):
    with pytest.raises(Refused, match="give it a value, or leave it out"):
        parse_lifecycle_file(json.dumps(RULE | part).encode())


async def test_a_date_that_has_passed_gets_a_warning_in_a_file_too(tmp_path):
    cases = {"past": (2020, "Enabled"), "off": (2020, "Disabled"), "future": (2999, "Enabled")}
    rules = [
        {"ID": name, "Status": status, "Filter": {}, "Expiration": {"Date": f"{year}-01-01T00:00:00Z"}}
        for name, (year, status) in cases.items()
    ]
    (tmp_path / "rules").write_text(json.dumps({"Rules": rules}))
    async with commands() as (trilith, _):
        [warning] = (await trilith("lifecycle", "set", "default", str(tmp_path / "rules"))).stderr.splitlines()
    assert warning.startswith("warning: the date of the rule past has passed")


async def test_a_scan_has_examined_at_least_what_it_has_expired(monkeypatch):
    async def within_a_step(*given):
        configuration, revision, last = await get(*given)
        return configuration, revision, replace(last, rows=0, expired=400)

    get = lifecycles.Lifecycles.get
    async with running_cluster() as cluster:
        await cluster.call("PUT", "/buckets/default/lifecycle", JSON.encode())
        monkeypatch.setattr(lifecycles.Lifecycles, "get", within_a_step)
        assert (await cluster.get("/buckets/default/lifecycle")).json["scan"]["examined"] == 400
