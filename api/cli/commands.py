"""The table of all commands, in the order of `trilith --help`.

The module of a command is imported only when the command runs, so that a small command such as `ls` starts quickly.
"""

from collections.abc import Mapping
from typing import NamedTuple

from api.cli.grammar import Verbs


class Lazy(NamedTuple):
    """A command that a module defines: its `source` for `grammar.load`, and its line in the help."""

    source: str
    summary: str = ""


type Entry = Lazy | Verbs


def _group(text: str, sources: Mapping[str, str], former: Mapping[str, str] = {}) -> Verbs:
    """A group whose verbs come from several modules. The first line of `text` is its line in the help."""
    return Verbs(help=text, sources=sources, former=former)


_HOST = {
    "list": ".hosts.listing:show",
    "add": ".hosts.invite:invite",
    "replace": ".hosts.invite:replace",
    "remove": ".hosts.remove:remove",
}
_DISK = {
    "list": ".disks.listing:show",
    "add": ".disks.add:add_disk",
    "set": "api.cli.disks.change:change",
    "remove": ".disks.change:remove",
    "drain": "api.cli.disks.change:drain",
    "replace": ".disks.add:replace",
}
_PROCESS = {
    "restart": ".local.process:restart",
    "stop": ".local.process:stop",
    "start": ".local.process:start",
    "cert": ".local.process:cert",
}
_BUCKET = {
    "list": ".objects.buckets:list_buckets",
    "show": ".objects.buckets:show_bucket",
    "add": ".objects.buckets:mb",
    "set": ".objects.buckets:set_bucket",
    "remove": ".objects.buckets:rb",
    "snapshot": ".bucket_snapshots.snapshots:snapshot",
    "snapshots": ".bucket_snapshots.snapshots:snapshots",
    "diff": ".bucket_snapshots.diff:diff",
    "restore": ".jobs.buckets:restore",
    "clone": ".jobs.buckets:clone",
    "alias": ".bucket_snapshots.snapshots:alias",
    "erase": ".bucket_snapshots.snapshots:erase",
}
_EDGE = {
    "list": ".edge.registry:show",
    "add": ".edge.registry:add",
    "remove": ".edge.registry:remove",
    "run": ".edge.run:run",
    "purge": ".edge.contents:purge",
    "warm": ".edge.contents:warm",
}
_BACKUP = {
    "list": ".metadata.backup:show",
    "add": ".metadata.backup:save",
    "remove": ".metadata.full_backup:remove",
    "ls": ".metadata.extract:ls",
    "get": ".metadata.extract:get",
    "schedules": ".metadata.schedules:schedules",
    "unschedule": ".metadata.schedules:unschedule",
    "verify": ".metadata.backup:verify",
    "restore": ".metadata.restore:restore",
    "adopt": ".metadata.restore:adopt",
    "check": ".check.snapshot_check:check_chunks",
}

_IMPORT = {name: f".importing.{name}_command:{name}" for name in ("s3", "iam", "minio")}
_BUCKET_HELP = """Add and set up buckets; take snapshots, undo mistakes.

\b
trilith bucket add photos
trilith bucket set photos --versioning  keep old versions
trilith bucket set photos --quota 1GiB  limit its size
trilith bucket snapshot photos monday   keep it as it is now

`trilith ls photos --versions` lists the old versions, and `trilith cp --help` shows how to get one back."""
_HOST_HELP = """List, add, replace and remove hosts.

\b
trilith host add --address 10.0.0.1  grow from this one host to three
trilith host list                    see which host is down
trilith host replace 10.0.0.2        if that host is lost for good

`add` and `replace` print the command to run on the new host."""
_DISK_HELP = """List, add, replace and remove disks.

\b
trilith disk add /mnt/b/trilith  an empty folder on the new drive
trilith disk drain chunk-2       move its data to the other disks,
trilith disk remove chunk-2      then remove it

`trilith disk list` shows the names of the disks."""
_EDGE_HELP = """Run caches on other hosts, near the readers.

`trilith edge add NAME`, on a host of the cluster, prints a token. With that token, `trilith edge run FOLDER` runs
the cache at the other site."""
_BACKUP_HELP = """Back up a cluster, and restore it.

\b
trilith backup add /mnt/backup --full --every 1d --keep 7
trilith backup get /mnt/backup photos/cat.jpg --into photos
trilith backup restore /mnt/backup /srv/new --cluster-key-file cluster.key

A full backup has everything but cluster.key. Without --full, a backup is one file with only the metadata."""
_backup = _group(_BACKUP_HELP, _BACKUP, {"save": "add"})

SECTIONS: dict[str, dict[str, Entry]] = {
    "Start here": {
        "up": Lazy(".local.up:up", "Run a cluster on this host; the first start creates it."),
        "server": Lazy(".minio_server.command:server", "Run a cluster with the arguments and variables of MinIO."),
        "status": Lazy(".local.status:status", "Show the health of hosts and disks, and what to do."),
        "bucket": _group(_BUCKET_HELP, _BUCKET),
        "ls": Lazy(".objects.buckets:ls", "List buckets, or the objects of a bucket."),
        "cp": Lazy(".objects.copy:cp", "Upload, download or copy files and folders."),
        "rm": Lazy(".objects.objects:rm", "Delete objects."),
        "sync": Lazy(".objects.sync:sync", "Transfer what changed between a folder and a bucket."),
        "share": Lazy(".users.share:share", "Share an object or a folder with people who have no key."),
        "user": Lazy(".users.users:user", "List, add and remove users, and give them rights."),
        "backup": _backup,
        "down": Lazy(".local.up:down", "Stop the cluster on this host."),
    },
    "Objects": {
        "put": Lazy(".objects.objects:put", "Upload a file, a folder or standard input."),
        "get": Lazy(".objects.objects:get", "Download an object, an old version or a folder."),
        "cat": Lazy(".objects.objects:cat", "Print an object."),
        "mv": Lazy(".jobs.move:mv", "Rename an object or a folder, without copying it."),
        "stat": Lazy(".objects.objects:stat", "Show the metadata of an object."),
        "find": Lazy(".objects.search:find", "Find objects by name, size, age, tags or metadata."),
        "du": Lazy(".objects.search:du", "Show the number and the total size of objects."),
        "tag": Lazy(".objects.settings:tag", "Show, set and remove the tags of objects and buckets."),
        "transact": Lazy(".transact:transact", "Change several objects together or not at all."),
        "thaw": Lazy(".objects.thaw:thaw", "Make an object in an archive readable for some days."),
        "uploads": Lazy(".objects.uploads:uploads", "List and remove unfinished uploads."),
        "job": Lazy(".jobs.job:job", "Follow and cancel restores, clones and large renames."),
    },
    "What a bucket does": {
        "lifecycle": Lazy(".objects.lifecycle:lifecycle", "Delete or move objects and old versions after some days."),
        "inventory": Lazy(".objects.inventory:inventory", "Write lists of a bucket's objects as CSV."),
        "lock": Lazy(".objects.locks:lock", "Protect objects from deletion."),
        "website": Lazy(".objects.website:website", "Publish a folder as a website."),
        "cors": Lazy(".objects.settings:cors", "Let web pages of other sites use a bucket."),
        "watch": Lazy(".objects.watch:watch", "Print the changes of a bucket as they happen."),
        "notification": Lazy(".events.notify:notification", "Send the events of a bucket to a webhook or a broker."),
        "replication": Lazy(".objects.replication:replication", "Keep a copy of a bucket in another store."),
        "target": Lazy(".events.targets:target", "Manage the webhooks, brokers and stores that these use."),
    },
    "Users and access": {
        "login": Lazy(".login:login", "Use a cluster from this machine: keep its URL and your key."),
        "profile": Lazy(".login:profile", "List, choose and remove the profiles of `trilith login`."),
        "group": Lazy(".users.groups:group", "Give several users the same rights."),
        "key": Lazy(".users.keys:key", "Manage the access keys of users and of root."),
        "ldap": Lazy(".users.ldap:ldap", "Try the LDAP directory by which users sign in."),
        "policy": Lazy(".users.policies:policy", "Attach and set policies; explain who may do what."),
        "kms": Lazy(".users.kms:kms", "Manage the keys that encrypt objects."),
    },
    "Hosts and disks": {
        "init": Lazy(".local.up:init", "Create a cluster without starting it."),
        "service": Lazy(".local.up:service", "Print a systemd unit that starts the cluster at boot."),
        "host": _group(_HOST_HELP, _HOST),
        "join": Lazy(".hosts.join:join", "Join a cluster, with the token from `trilith host add`."),
        "autojoin": Lazy(".hosts.join:autojoin", "Run one of several hosts that form a cluster by themselves."),
        "disk": _group(_DISK_HELP, _DISK),
        "edge": _group(_EDGE_HELP, _EDGE),
        "class": Lazy(".disks.classes:main", "Define storage classes, such as a set of slower disks."),
    },
    "Maintenance": {
        "recover": Lazy(".metadata.recover:recover", "Make a working cluster from what is left of a lost one."),
        "resume": Lazy(".metadata.resume:resume", "Start the work that is paused after a restore."),
        "settings": Lazy(".settings.settings:settings", "Show and change the settings of all hosts."),
        "certificate": Lazy(".settings.certificate:certificate", "Replace the TLS certificate that clients see."),
        "check": Lazy(".check.command:check", "Verify that the disks have all objects, and repair them."),
        "apply": Lazy(".declarations.commands:apply", "Set up buckets, users, keys and targets from a file."),
        "export": Lazy(".declarations.commands:export", "Print such a file; or copy everything to another store."),
        "import": _group("Copy buckets and users from another S3 store.", _IMPORT),
        "alert": Lazy(".monitoring.alerts:alert", "Try the webhook that gets the problems of the cluster."),
        "logs": Lazy(".monitoring.logs:logs", "Print the logs of all hosts."),
        "report": Lazy(".monitoring.report:report", "Write one file for a bug report, without secrets."),
        "trace": Lazy(".monitoring.trace:trace", "Print the requests of all hosts as they end."),
        "metrics": Lazy(".monitoring.commands:metrics", "Print the configuration for Prometheus and Grafana."),
        "level": Lazy(".metadata.level:level", "Show the feature level, or raise it after an upgrade."),
        "clock": Lazy(".metadata.clock:clock", "Show or confirm the time by which retention ends."),
        "cluster-key": Lazy(".users.cluster_key:cluster_key", "Replace the key that encrypts all other keys."),
        "process": _group(
            "Restart, stop and start single processes of this host.\n\n`trilith status` shows their names.", _PROCESS
        ),
        "member": Lazy(".metadata.member:member", "Manage the processes that keep the metadata."),
    },
    "Tools": {
        "completion": Lazy(".shell.completion:completion", "Print the script for completion in a shell."),
        "man": Lazy(".shell.man:man", "Print the manual page."),
        "openapi": Lazy(".openapi:openapi", "Print the OpenAPI document of an API."),
        # `api` does not depend on `chaos`, and knows only this name
        "chaos": Lazy("chaos.__main__:main", "Inject faults, simulate and measure (for developers)."),
    },
}

LISTED = {name: entry for section in SECTIONS.values() for name, entry in section.items()}

PREDECESSORS: dict[str, Entry] = {
    "mb": Lazy(_BUCKET["add"]),
    "rb": Lazy(_BUCKET["remove"]),
    "versioning": Lazy(".objects.buckets:versioning"),
    "node": _group(
        "The former name of `trilith disk`, `trilith process` and `trilith host add`.",
        _DISK | _PROCESS | {"add": ".disks.add:add", "invite": ".hosts.invite:invite"},
    ),
    "snapshot": _backup,
    "notify": Lazy(".events.notify:notify"),
    "replicate": Lazy(".objects.replication:replicate"),
}
"""Commands of earlier releases that have a successor. They work as before, and the help does not list them."""

INTERNAL: dict[str, Entry] = {"chart-job": Lazy(".hosts.chart_job:chart_job"), "mc": Lazy(".minio_server.mc:mc")}
"""Commands that only Trilith's own deployment files run. The help does not list them."""
