"""The rows of form_table.py for objects, their sharing, and the timeline of a bucket."""

from form_table import Row, Step

DAY_S = 86400
FOLDER, OBJECT, TIMELINE = "buckets/NAME/in/", "buckets/NAME/in/?show=in/a", "timeline/NAME"
SHARE = "Share this folder"


def get(path, field):
    return lambda api: (api("GET", f"rest/buckets/NAME/{path}") or {}).get(field, [])


def put(path, body):
    return lambda api: api("PUT", f"rest/buckets/NAME/{path}", body)


def keys(api):
    return [one["key"] for one in get("objects", "objects")(api)]


def store(api):
    put("objects/in/a", "content")(api)


def delete_with_versioning(api):
    put("versioning", {"versioning": "enabled"})(api)
    store(api)
    api("DELETE", "rest/buckets/NAME/objects/in/a")


def delete_after_snapshot(api):
    store(api)
    api("POST", "rest/buckets/NAME/snapshots", {"label": "monday"})
    api("DELETE", "rest/buckets/NAME/objects/in/a")


def grants(api):
    users = api("GET", "operator/users?details=true")["users"]
    return [grant for user in users if user["name"] == "colleague" for grant in user["grants"]]


ROWS = [
    Row("new-folder", keys, Step(("New folder",), {"Name": "new"}, ["in/new/"], "Create"), place=FOLDER),
    Row("rename", keys, Step(("Rename",), {"New name": "b"}, ["in/b"], "Rename"), place=OBJECT, prepare=store),
    Row("delete", keys, Step(("Delete",), {}, [], "Delete"), place=OBJECT, prepare=store),
    Row(
        "undelete",
        keys,
        Step(("Deleted", "Restore in/"), {}, ["in/a"], "Restore"),
        place="buckets/NAME/",
        prepare=delete_with_versioning,
    ),
    Row(
        "link",
        get("links", "links"),
        Step((SHARE,), {"No expiry": True}, [{"key": "in/", "expires": None}], "Create a link"),
        remove=Step((SHARE, "Revoke"), {}, [], "Revoke"),
        place=FOLDER,
    ),
    Row(
        "public-folder",
        get("access", "public_folders"),
        Step((SHARE,), {"Anyone can read the objects": True}, [{"folder": "in/"}]),
        remove=Step((SHARE,), {"Not public": True}, []),
        place=FOLDER,
    ),
    Row(
        "given",
        grants,
        Step(
            (SHARE, "Give a person access"),
            {"User name": "colleague", "Read and download": True},
            [{"buckets": ["given/in/"], "rights": ["read", "list"]}],
            "Give access",
            then="I have saved it",
        ),
        place=FOLDER,
    ),
    Row(
        "snapshot",
        get("snapshots", "snapshots"),
        Step(("Take a snapshot",), {"Label": "monday"}, [{"label": "monday"}], "Take"),
        remove=Step(("Remove monday",), {}, [], "Remove permanently"),
        place=TIMELINE,
    ),
    Row(
        "snapshot-schedule",
        get("snapshots", "schedules"),
        Step(
            ("Add a schedule",),
            {"Take a snapshot every": "12", "Unit": "hours", "Snapshots to keep": "3"},
            [{"every_s": DAY_S // 2, "keep": 3}],
        ),
        Step(("Change the schedule for every 12 hours",), {"Snapshots to keep": "5"}, [{"keep": 5}]),
        Step(("Remove the schedule for every 12 hours",), {}, [], "Remove"),
        place=TIMELINE,
        interfere=put("schedules", {"schedules": [{"every_s": DAY_S // 2, "keep": 4}]}),
    ),
    Row(
        "history",
        lambda api: (get("snapshots", "history")(api) or {}).get("window_s"),
        Step(("Keep a history",), {"Keep every change for": "3"}, 3 * DAY_S),
        Step(("Change the history",), {"Keep every change for": "5"}, 5 * DAY_S),
        Step(("Turn off",), {}, None, "Turn off and delete"),
        place=TIMELINE,
        interfere=put("history", {"window_s": 4 * DAY_S}),
    ),
    Row(
        "restore-snapshot",
        keys,
        Step(("Restore monday",), {"Only this folder": "in"}, ["in/a"], "Restore"),
        place=TIMELINE,
        prepare=delete_after_snapshot,
    ),
    Row(
        "restore-object",
        keys,
        Step(("Restore object",), {}, ["in/a"], "Restore object"),
        place="past/NAME/in/?at=monday&show=in/a",
        prepare=delete_after_snapshot,
    ),
    Row(
        "clone",
        lambda api: api("GET", "rest/buckets/NAME-2/objects"),
        Step(("Clone monday",), {"Name of the new bucket": "clone-2"}, {"objects": [{"key": "in/a"}]}, "Clone"),
        place=TIMELINE,
        prepare=delete_after_snapshot,
    ),
    Row(
        "erase",
        get("snapshots", "kept_objects"),
        Step(("Erase a key",), {"Key": "in/a"}, 0, "Erase permanently"),
        place=TIMELINE,
        prepare=delete_after_snapshot,
    ),
]
