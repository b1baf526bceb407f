"""The rows of form_table.py for users, groups, roles, policies, targets, edges and named keys."""

import json
from urllib.parse import unquote

from form_table import Row, Step

SAVED = "I have saved it"
USERS = "Users who may use this key without a policy"


def user(name):
    def read(api):
        return next((one for one in api("GET", "operator/users?details=true")["users"] if one["name"] == name), None)

    return read


def add_user(name, **fields):
    return lambda api: api("POST", "operator/users", {"name": name, "own_account": False, **fields})


def document(action):
    statement = {"Effect": "Allow", "Action": action, "Resource": "*"}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]}, indent=2)


def trust(name):
    statement = {"Effect": "Allow", "Principal": {"AWS": "*"}, "Action": "sts:AssumeRole", "Sid": name}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]}, indent=2)


def statement_of(encoded):
    return json.loads(unquote(encoded))["Statement"][0]


def own_policy(api, name="Readers"):
    return next((one for one in api.iam("ListPolicies")["Policies"] if one["PolicyName"] == name), None)


def read_policy(api):
    if (found := own_policy(api)) is None:
        return None
    version = api.iam("GetPolicyVersion", PolicyArn=found["Arn"], VersionId=found["DefaultVersionId"])
    return statement_of(version["PolicyVersion"]["Document"])["Action"]


def add_versions(api, *actions):
    for action in actions:
        arn = own_policy(api)["Arn"]
        api.iam("CreatePolicyVersion", PolicyArn=arn, PolicyDocument=document(action), SetAsDefault="true")


def put_inline(api, action):
    api.iam("PutGroupPolicy", GroupName="inline", PolicyName="own", PolicyDocument=document(action))


def read_inline(api):
    found = api.iam("GetGroupPolicy", GroupName="inline", PolicyName="own")
    return found and statement_of(found["PolicyDocument"])["Action"]


def read_trust(api):
    found = api.iam("GetRole", RoleName="trusted")
    return found and statement_of(found["Role"]["AssumeRolePolicyDocument"])["Sid"]


def read_new_role(api):
    """The trust statement of the role `admins`, with ISSUER in place of the issuer's address."""
    if (found := api.iam("GetRole", RoleName="admins")) is None:
        return None
    address = api("GET", "issuers")["issuers"][0]["issuer"].removeprefix("http://")
    return statement_of(unquote(found["Role"]["AssumeRolePolicyDocument"]).replace(address, "ISSUER"))


def target(name):
    return lambda api: next((one for one in api("GET", "operator/targets")["targets"] if one["name"] == name), None)


def change_target(name, **fields):
    return lambda api: api("PUT", f"operator/targets/{name}", fields)


def expiries(api):
    """Whether each key of the user `expiry` expires."""
    return [key["expires"] is not None for key in user("expiry")(api)["keys"]]


ROWS = [
    Row(
        "user",
        user("ann"),
        Step(
            ("New user",),
            {"Name": "ann", "Bucket or folder": "user/team/", "Write": True},
            {"rights": ["read, write, list on user/team/"], "keys": [{}]},
            "Create",
            then=SAVED,
            place="users",
        ),
        Step(("Change",), {"Write": False}, {"rights": ["read, list on user/other/"]}),
        Step(("Delete the user",), {}, None, "Delete"),
        place="users?show=ann",
        interfere=lambda api: api(
            "PUT", "operator/users/ann", {"buckets": ["user/other/"], "rights": ["read", "write", "list"]}
        ),
    ),
    Row(
        "grants",
        lambda api: user("grants")(api)["rights"],
        Step(("Change",), {"Bucket or folder": "grants"}, ["read, list on grants"]),
        remove=Step(("Change",), {"Bucket or folder": ""}, []),
        place="users?show=grants",
        prepare=add_user("grants"),
    ),
    Row(
        "key",
        lambda api: [key["description"] for key in user("keyed")(api)["keys"] if key["access_key"] != "FIRSTKEY"],
        Step(("New key",), {"Description": "office"}, ["office"], "Create", then=SAVED),
        place="users?show=keyed",
        prepare=add_user("keyed", access_key="FIRSTKEY"),
    ),
    Row(
        "expiry",
        expiries,
        Step(("Expiry of the key EXPIRINGKEY",), {"Expires after": "7 days"}, [True]),
        remove=Step(("Delete the key EXPIRINGKEY",), {}, [], "Delete"),
        place="users?show=expiry",
        prepare=add_user("expiry", access_key="EXPIRINGKEY"),
    ),
    Row(
        "attachment",
        lambda api: user("attached")(api)["rights"],
        Step((), {"Attach a policy": "ClusterReadOnly"}, ["policy ClusterReadOnly"], "Attach"),
        remove=Step(("Remove ClusterReadOnly",), {}, [], "Remove"),
        place="users?show=attached",
        prepare=add_user("attached"),
    ),
    Row(
        "group",
        lambda api: api.iam("GetGroup", GroupName="staff"),
        Step(("New group",), {"Name": "staff"}, {"Group": {"GroupName": "staff"}}, "Create", place="groups"),
        remove=Step(("Delete the group",), {}, None, "Delete"),
        place="groups?group=staff",
    ),
    Row(
        "member",
        lambda api: [one["UserName"] for one in api.iam("GetGroup", GroupName="team")["Users"]],
        Step((), {"Add a user": "member"}, ["member"], "Add"),
        remove=Step(("Remove member",), {}, [], "Remove"),
        place="groups?group=team",
        prepare=lambda api: (add_user("member")(api), api.iam("CreateGroup", GroupName="team")),
    ),
    Row(
        "inline",
        read_inline,
        Step(("Change the policy own",), {"Policy in JSON": document("s3:PutObject")}, "s3:PutObject"),
        Step(("Change the policy own",), {"Policy in JSON": document("s3:ListBucket")}, "s3:ListBucket"),
        Step(("Remove the policy own",), {}, None, "Remove"),
        place="groups?group=inline",
        prepare=lambda api: (api.iam("CreateGroup", GroupName="inline"), put_inline(api, "s3:GetObject")),
        interfere=lambda api: put_inline(api, "s3:DeleteObject"),
    ),
    Row(
        "new-role",
        read_new_role,
        Step(
            ("New role",),
            {"Name": "admins", "Identity provider": "Second client", "Claim": "teams", "Required value": "storage"},
            {"Condition": {"ForAnyValue:StringEquals": {"ISSUER:teams": "storage"}}},
            "Create",
            place="groups",
        ),
        remove=Step(("Delete the role",), {}, None, "Delete"),
        place="groups?role=admins",
    ),
    Row(
        "role",
        read_trust,
        Step(("Change the trust policy",), {"Policy in JSON": trust("Second")}, "Second"),
        Step(("Change the trust policy",), {"Policy in JSON": trust("Fourth")}, "Fourth"),
        Step(("Delete the role",), {}, None, "Delete"),
        place="groups?role=trusted",
        prepare=lambda api: api.iam("CreateRole", RoleName="trusted", AssumeRolePolicyDocument=trust("First")),
        interfere=lambda api: api.iam("UpdateAssumeRolePolicy", RoleName="trusted", PolicyDocument=trust("Third")),
    ),
    Row(
        "managed",
        read_policy,
        Step(("New policy",), {"Name": "Readers", "Policy in JSON": document("s3:Get*")}, "s3:Get*", "Create"),
        Step((), {"Policy in JSON": document("s3:List*")}, "s3:List*", link="Readers"),
        Step(("Delete the policy",), {}, None, "Delete", link="Readers"),
        place="policies",
        interfere=lambda api: add_versions(api, "s3:PutObject", "s3:DeleteObject", "s3:ListBucket", "s3:GetObject"),
    ),
    Row(
        "webhook",
        target("hook"),
        Step(
            ("New target",),
            {"Name": "hook", "URL": "http://127.0.0.1:1/a", "User": "me", "Send events in MinIO's format": True},
            {"url": "http://127.0.0.1:1/a", "user": "me", "format": "minio"},
            "Add the target",
            then=SAVED,
        ),
        Step(
            ("Change hook",),
            {"URL": "http://127.0.0.1:1/b", "Password or token": "new"},
            {"url": "http://127.0.0.1:1/b", "user": "you", "format": "minio", "allow": ["*", "root"]},
        ),
        Step(("Remove hook",), {}, None, "Remove"),
        place="targets",
        extend=change_target("hook", allow=["*"]),
        interfere=change_target("hook", user="you"),
    ),
    Row(
        "store",
        target("far"),
        Step(
            ("New target",),
            {"Name": "far", "URL": "s3+http://127.0.0.1:1/b", "User": "k", "Password or token": "s", "tags": True},
            {"kind": "s3", "losses": ["tags"]},
            "Add the target",
        ),
        Step(("Change far",), {"tags": False}, {"losses": None, "region": "north", "bytes_per_s": 1234567}),
        Step(("Remove far",), {}, None, "Remove"),
        place="targets",
        extend=change_target("far", bytes_per_s=1234567),
        interfere=change_target("far", region="north"),
        shows={"URL": "s3+http://127.0.0.1:1/b", "Password or token": "", "tags": True},
    ),
    Row(
        "edge",
        lambda api: [one["name"] for one in api("GET", "operator/edges")["edges"]],
        Step(("New edge",), {"Name": "lisbon"}, ["lisbon"], "Add the edge", then=SAVED),
        remove=Step(("Remove lisbon",), {}, [], "Remove"),
        place="edges",
    ),
    Row(
        "named-key",
        lambda api: api("GET", "operator/kms/pay"),
        Step(("New key",), {"Name": "pay", USERS: "*"}, {"users": ["*"]}, "Create", place="encryption"),
        Step(("Change the users",), {USERS: "payer"}, {"users": ["payer"]}),
        Step(("Remove",), {}, None, "Remove permanently"),
        place="encryption?show=pay",
        prepare=add_user("payer"),
        interfere=lambda api: api("PUT", "operator/kms/pay", {"users": []}),
    ),
]
