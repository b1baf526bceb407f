"""The rows of form_table.py for buckets and their settings."""

import json
from functools import partial

from form_table import Row, Step

GIB = 2**30


def get(setting):
    return lambda api: api("GET", f"rest/buckets/NAME/{setting}")


def put(setting, body):
    return lambda api: api("PUT", f"rest/buckets/NAME/{setting}", body)


def rules(setting):
    return lambda api: (get(setting)(api) or {"config": {"Rules": []}})["config"]["Rules"]


def edit_rule(setting, api, **fields):
    first, *others = rules(setting)(api)
    put(setting, {"Rules": [first | fields, *others]})(api)


def cors(api):
    return (api("GET", "s3/NAME?cors") or {"CORSRule": []})["CORSRule"]


def edit_cors(api, **fields):
    api("PUT", "s3/NAME?cors", {"CORSRule": [cors(api)[0] | fields]})


def inventories(api):
    return [one["configuration"] for one in get("inventories")(api)["inventories"]]


def edit_inventory(api, **fields):
    put("inventories/default", inventories(api)[0] | fields)(api)


def policy(folder, bucket="policy"):
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    return {"Version": "2012-10-17", "Statement": [statement | {"Resource": f"arn:aws:s3:::{bucket}/{folder}/*"}]}


def add_store(api):
    put("versioning", {"versioning": "enabled"})(api)
    api("POST", "operator/targets", {"name": "far", "url": "s3+http://127.0.0.1:1/copies", "user": "k", "secret": "s"})


def edit_notification(api, **fields):
    api("POST", "operator/notifications/NAME", api("GET", "operator/notifications/NAME")["rules"][0] | fields)


def add_locked_object(api):
    put("versioning", {"versioning": "enabled"})(api)
    put("lock", {"default": None})(api)
    put("objects/k", "content")(api)


TAGGED = {"Tags": [{"Key": "kind", "Value": "log"}], "ObjectSizeGreaterThan": 10}
OLD_LOGS = {"ID": "old", "Status": "Enabled", "Filter": {"And": TAGGED}, "Expiration": {"Days": 30}}
REDIRECTS = [{"redirect": {"host": "example.com"}, "prefix": "old/"}]
VERSIONS = "Keep previous versions of changed and deleted objects"
DAYS, SIZE, UNTIL = "Delete objects after (days)", "Maximum size (GiB)", "Keep this version until"
LINES, CACHE_CONTROL = "One tag per line, up to fifty", "Default Cache-Control for public objects"

ROWS = [
    Row(
        "bucket",
        lambda api: api("GET", "rest/buckets/made"),
        Step(("New bucket",), {"Name": "made", VERSIONS: True}, {"versioning": "enabled"}, "Create"),
        remove=Step(("Delete the bucket",), {}, None, "Delete", place="settings/made"),
        place="buckets",
    ),
    Row(
        "access",
        get("access"),
        Step((), {"Public": True}, {"access": "public-read"}),
        Step((), {"Private": True}, {"access": "private"}),
        interfere=put("access", {"access": "authenticated-read"}),
    ),
    Row(
        "policy",
        get("policy"),
        Step(("Write a policy",), {"Policy in JSON": json.dumps(policy("a"), indent=2)}, policy("a")),
        Step(("Change the policy",), {"Policy in JSON": json.dumps(policy("b"))}, policy("b")),
        Step(("Remove the policy",), {}, None, "Remove"),
        interfere=put("policy", policy("c")),
    ),
    Row(
        "block",
        lambda api: api("GET", "s3/NAME?publicAccessBlock"),
        Step(
            ("Change the public access settings",), {"Refuse new public policies": True}, {"BlockPublicPolicy": "true"}
        ),
        Step(
            ("Change the public access settings",),
            {"Refuse new public policies": False},
            {"BlockPublicPolicy": "false", "RestrictPublicBuckets": "true"},
        ),
        interfere=lambda api: api(
            "PUT", "s3/NAME?publicAccessBlock", {"BlockPublicPolicy": True, "RestrictPublicBuckets": True}
        ),
    ),
    Row(
        "versions",
        get("versioning"),
        Step((), {VERSIONS: True}, {"versioning": "enabled"}),
        Step((), {VERSIONS: False}, {"versioning": "suspended"}),
    ),
    Row(
        "lock",
        get("lock"),
        Step(
            ("Turn on object lock",),
            {"Keep each new version for": "2", "Unit": "years"},
            {"enabled": True, "default": {"mode": "GOVERNANCE", "years": 2}},
            "Turn on permanently",
        ),
        Step(
            ("Change the default retention",),
            {"Keep each new version for": "9"},
            {"default": {"days": 9, "years": None}},
        ),
        Step(("Change the default retention",), {"Keep each new version for": ""}, {"enabled": True, "default": None}),
        interfere=put("lock", {"default": {"mode": "GOVERNANCE", "days": 1}}),
    ),
    Row(
        "retention",
        lambda api: get("objects/k?metadata")(api).get("retention"),
        Step(("Change the retention",), {UNTIL: "2090-06-15T12:00"}, {"mode": "GOVERNANCE"}),
        Step(("Change the retention",), {UNTIL: "2093-06-15T12:00"}, {"mode": "GOVERNANCE"}),
        Step(("Change the retention",), {UNTIL: "", "Bypass governance retention": True}, None),
        place="buckets/NAME/?show=k",
        prepare=add_locked_object,
        interfere=put("retention?key=k", {"mode": "GOVERNANCE", "until": "2091-01-01T00:00:30Z"}),
    ),
    Row(
        "encryption",
        get("encryption"),
        Step(("Turn on encryption",), {"Named key": "pay"}, {"mode": "SSE-KMS", "key": "pay"}),
        Step(("Change the encryption",), {"Named key": ""}, {"mode": "SSE-S3", "block_customer_keys": True}),
        Step(("Change the encryption",), {"Encrypt new objects": False}, {"mode": None, "block_customer_keys": True}),
        prepare=lambda api: api("POST", "operator/kms", {"name": "pay"}),
        extend=put("encryption", {"mode": "SSE-KMS", "key": "pay", "block_customer_keys": True}),
        interfere=put("encryption", {"mode": "SSE-KMS", "block_customer_keys": True}),
    ),
    Row(
        "copies",
        lambda api: get("copies")(api)["copies"],
        Step(("Change the storage",), {"Number of copies": "2"}, 2),
        Step(("Change the storage",), {"Number of copies": "3"}, 3),
        interfere=put("copies", {"copies": 1}),
    ),
    Row(
        "replication",
        rules("replication"),
        Step(
            ("Replicate to a target",),
            {"Target": "far", "Only this folder": "a/", "Replicate existing objects": False},
            [{"Filter": {"Prefix": "a/"}, "ExistingObjectReplication": {"Status": "Disabled"}}],
            "Replicate",
        ),
        Step(
            ("Change the replication rule own",),
            {"Only this folder": "b"},
            [{"Filter": {"Prefix": "b/"}, "Priority": 7, "Destination": {"StorageClass": "GLACIER"}}],
        ),
        Step(("Remove the replication rule own",), {}, [], "Remove"),
        prepare=add_store,
        extend=partial(
            edit_rule, "replication", ID="own", Destination={"Bucket": "arn:aws:s3:::far", "StorageClass": "GLACIER"}
        ),
        interfere=partial(edit_rule, "replication", Priority=7),
    ),
    Row(
        "quota",
        lambda api: get("quota")(api)["quotas"],
        Step(("Set the quota",), {SIZE: "0.1"}, [{"bytes_max": round(GIB / 10)}]),
        Step(("Set the quota",), {SIZE: "2"}, [{"bytes_max": 2 * GIB, "objects_max": 5}]),
        Step(("Set the quota",), {SIZE: "", "Maximum number of objects": ""}, []),
        interfere=put("quota", {"bytes_max": GIB, "objects_max": 5}),
    ),
    Row(
        "rates",
        get("limits"),
        Step(("Set rate limits",), {"MiB per second": "0.3"}, {"bytes_per_s": 314573}),
        Step(("Set rate limits",), {"MiB per second": "1"}, {"bytes_per_s": 2**20, "requests_per_s": 900}),
        Step(("Set rate limits",), {"MiB per second": "", "Requests per second": ""}, {"bytes_per_s": None}),
        interfere=put("limits", {"bytes_per_s": None, "requests_per_s": 900}),
    ),
    Row(
        "compression",
        get("compression"),
        Step(("Change the compression",), {"Compress new objects": True}, {"compress": True}),
        Step(("Change the compression",), {"Compress new objects": False}, {"compress": False}),
        interfere=put("compression", {"compress": True, "encrypted": True}),
    ),
    Row(
        "lifecycle",
        rules("lifecycle"),
        Step(
            ("Add a rule",),
            {"Only this folder": "logs/", DAYS: "30", "Name": "old"},
            [{"ID": "old", "Filter": {"Prefix": "logs/"}, "Expiration": {"Days": 30}}],
            "Add the rule",
        ),
        Step(
            ("Change the rule old",),
            {DAYS: "60", "Only this folder": "web"},
            [{"Status": "Disabled", "Filter": {"And": {"Prefix": "web/", **TAGGED}}, "Expiration": {"Days": 60}}],
        ),
        Step(("Remove the rule old",), {}, [], "Remove"),
        extend=partial(edit_rule, "lifecycle", Filter={"And": {"Prefix": "logs/", **TAGGED}}),
        interfere=partial(edit_rule, "lifecycle", Status="Disabled"),
    ),
    Row(
        "lifecycle-state",
        rules("lifecycle"),
        Step(("Disable",), {}, [OLD_LOGS | {"Status": "Disabled"}], "Disable"),
        remove=Step(("Enable",), {}, [OLD_LOGS], "Enable"),
        prepare=put("lifecycle", {"Rules": [OLD_LOGS]}),
    ),
    Row(
        "website",
        lambda api: get("website")(api)["website"],
        Step(("Serve as a website",), {"Error page": "404.html"}, {"index": "index.html", "error": "404.html"}),
        Step(("Change the pages",), {"Error page": ""}, {"index": "home.html", "error": None, "rules": REDIRECTS}),
        Step(("Turn off",), {}, None, "Turn off"),
        extend=put("website", {"index": "index.html", "error": "404.html", "rules": REDIRECTS}),
        interfere=put("website", {"index": "home.html", "error": "404.html", "rules": REDIRECTS}),
    ),
    Row(
        "caching",
        get("caching"),
        Step(("Change the caching",), {CACHE_CONTROL: "max-age=60"}, {"cache_control": "max-age=60"}),
        Step(("Change the caching",), {CACHE_CONTROL: ""}, {"cache_control": "", "edge_responses": True}),
        interfere=put("caching", {"edge_responses": True}),
    ),
    Row(
        "cors",
        cors,
        Step(
            ("Add a site",),
            {"Sites": "https://A.example:443/ http://b.example", "PUT": True},
            [{"AllowedOrigin": ["https://a.example", "http://b.example"], "AllowedMethod": ["GET", "PUT"]}],
        ),
        Step(
            ("Change the rule for https://a.example, http://b.example",),
            {"Sites": "https://*.c.example"},
            [{"AllowedOrigin": ["https://*.c.example"], "AllowedMethod": ["HEAD"], "MaxAgeSeconds": "60"}],
        ),
        Step(("Remove the rule for https://*.c.example",), {}, [], "Remove"),
        extend=partial(edit_cors, MaxAgeSeconds=60),
        interfere=partial(edit_cors, AllowedMethod=["HEAD"]),
        shows={"Sites": "https://a.example, http://b.example", "PUT": True},
    ),
    Row(
        "notification",
        lambda api: api("GET", "operator/notifications/NAME")["rules"],
        Step(
            ("Add a notification",),
            {"Keys that end with": ".jpg", "Expired": False},
            [{"target": "hook", "suffix": ".jpg", "events": ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"]}],
            "Add the notification",
        ),
        Step(
            ("Change the notification to hook",),
            {"Keys that end with": ".png"},
            [{"prefix": "in", "suffix": ".png", "events": ["s3:ObjectCreated:Put"]}],
        ),
        Step(("Remove the notification to hook",), {}, [], "Remove"),
        prepare=lambda api: api("POST", "operator/targets", {"name": "hook", "url": "http://127.0.0.1:1/"}),
        extend=partial(edit_notification, events=["s3:ObjectCreated:Put"]),
        interfere=partial(edit_notification, prefix="in"),
    ),
    Row(
        "inventory",
        inventories,
        Step(
            ("Add an inventory",),
            {"Bucket for the reports": "inventory/reports", "Reports": "Daily"},
            [{"IsEnabled": True, "Schedule": {"Frequency": "Daily"}}],
            "Add",
        ),
        Step(
            ("Change the inventory default",),
            {"Reports": "Weekly"},
            [{"IsEnabled": True, "Schedule": {"Frequency": "Weekly"}, "OptionalFields": ["Size"]}],
        ),
        Step(("Remove the inventory default",), {}, [], "Remove"),
        extend=partial(edit_inventory, OptionalFields=["Size"]),
        interfere=partial(edit_inventory, IsEnabled=False),
    ),
    Row(
        "tags",
        lambda api: api("GET", "s3/NAME?tagging"),
        Step(("Edit the tags",), {LINES: "team=web"}, {"TagSet": {"Tag": [{"Key": "team", "Value": "web"}]}}),
        Step(("Edit the tags",), {LINES: "team=a=b"}, {"TagSet": {"Tag": [{"Key": "team", "Value": "a=b"}]}}),
        Step(("Edit the tags",), {LINES: ""}, None),
        interfere=lambda api: api("PUT", "s3/NAME?tagging", {"TagSet": {"Tag": [{"Key": "cost", "Value": "7"}]}}),
    ),
]
