"""The rows of form_table.py for the pages Cluster, Backups and Settings. test_operations.py has drains and removals."""

import os
from pathlib import Path

from form_table import Row, Step

SCRUB = "timings.chunk_scrub_s"

FIRST, SECOND = (str(Path(os.environ["TRILITH_BACKUPS"], name)) for name in ("first", "second"))

ARCHIVE = {"scheme": "2 copies", "archive": True, "shares_disks": True}


def read_weight(api):
    return api("GET", "operator/disks")["disks"][0]["weight"]


def read_class(api):
    found = [one for one in api("GET", "operator/status")["classes"] if one["name"] == "GLACIER"]
    return {name: found[0][name] for name in ARCHIVE} if found else None


def read_scrub_period(api):
    found = api("GET", "operator/settings")
    return found["values"][SCRUB] if SCRUB in found["changed"] else None


def read_schedules(api):
    found = api("GET", "operator/backups/schedules")["schedules"]
    return [[one["destination"], one["every_s"], one["keep"]] for one in found]


def back_up_an_object(api):
    os.mkdir(FIRST)
    api("PUT", "rest/buckets/NAME/objects/k", "content")
    api("POST", "operator/backups/add", {"destination": FIRST})


def forget_the_first_backup(api):
    os.mkdir(SECOND)
    api("POST", "operator/backups/forget", {"destination": FIRST})


def weigh(weight):
    return Step(("Weight of chunk-1",), {"Weight": str(weight)}, weight, "Change", then="Done")


ROWS = [
    Row(
        "weight",
        read_weight,
        weigh(150),
        change=weigh(80),
        interfere=lambda api: api("POST", "operator/disks/chunk-1/set", {"weight": 120}),
        place="cluster",
    ),
    Row(
        "class",
        read_class,
        Step(
            ("Add a class",),
            {
                "Name": "GLACIER",
                "Number of copies": "2",
                "Archive class: objects must be restored before they can be read": True,
            },
            ARCHIVE,
            "Add",
        ),
        change=Step(("Change the disks of GLACIER",), {"chunk-1": False}, ARCHIVE),
        shows={"chunk-1": False},
        remove=Step(("Remove GLACIER",), {}, None, "Remove"),
        place="cluster",
    ),
    Row(
        "check",
        lambda api: api("GET", "operator/checks"),
        Step(
            ("Run a check",),
            {"Also read and verify the stored bytes": True, "Bucket or folder": "check"},
            {"request": {"read": "check"}, "outcome": {"state": "ok"}},
            "Run",
        ),
        place="cluster",
    ),
    Row(
        "settings",
        read_scrub_period,
        Step((), {"Scrub period": "10d"}, 10 * 86_400),
        change=Step((), {"Scrub period": "20d"}, 20 * 86_400),
        interfere=lambda api: api("PATCH", "operator/settings", {"changes": [{"key": SCRUB, "value": "15d"}]}),
        remove=Step((), {"Scrub period": ""}, None),
        place="configuration",
    ),
    Row(
        "password",
        lambda api: api("GET", "operator/backups/password")["source"],
        Step(
            ("Set a backup password",),
            dict.fromkeys(("Repeat the password", "Backup password"), "chosen-in-the-console"),
            "backup",
        ),
        prepare=back_up_an_object,
        place="backups",
    ),
    Row(
        "restore",
        lambda api: api("GET", "rest/buckets/NAME/objects")["objects"],
        Step(("Restore password",), {"Destination bucket": "restore"}, [{"key": "k"}], "Restore"),
        place=f"backup?destination={FIRST}",
    ),
    Row(
        "backup",
        read_schedules,
        Step(
            ("New backup",),
            {"Runs to keep": "30", "Folder": SECOND, "Repeat": "every week"},
            [[SECOND, 604_800, 30]],
            "Start the backup",
        ),
        change=Step(("Change the schedule",), {"Runs to keep": "40", "Repeat": "every day"}, [[SECOND, 86_400, 40]]),
        interfere=lambda api: api(
            "POST", "operator/backups/schedules", {"destination": SECOND, "every_s": 3600, "keep": 35}
        ),
        remove=Step(("Remove",), {}, [], "Remove"),
        prepare=forget_the_first_backup,
        place="backups",
    ),
]
