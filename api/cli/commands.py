"""The table of all commands, in the order of `trilith --help`.

The module of a command is imported only when the command runs, so that a small command such as `ls` starts quickly.
"""

from collections.abc import Mapping
from typing import NamedTuple

from api.cli.grammar import Verbs


class Lazy(NamedTuple):
    """A command that is imported on first use. `source` is the argument for `grammar.load`, and `summary` is the
    command's line in `trilith --help`."""

    source: str
    summary: str = ""


type Entry = Lazy | Verbs


def _group(text: str, sources: Mapping[str, str], old_names: Mapping[str, str] = {}) -> Verbs:
    """Build a command group whose subcommands come from several modules. The first line of `text` is the group's
    summary in `trilith --help`."""
    return Verbs(help=text, sources=sources, old_names=old_names)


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
_BUCKET_HELP = """Create and configure buckets, and manage their snapshots.

\b
trilith bucket add photos
trilith bucket set photos --versioning  keep old versions
trilith bucket set photos --quota 1GiB  limit its size
trilith bucket snapshot photos monday   save its current state

`trilith ls photos --versions` lists the old versions, and `trilith cp --help` shows how to get one back."""
_HOST_HELP = """List, add, replace and remove hosts.

\b
trilith host add --address 10.0.0.1  grow from one host to three
trilith host list                    see which host is down
trilith host replace 10.0.0.2        replace a permanently lost host

`add` and `replace` print the command to run on the new host."""
_DISK_HELP = """List, add, replace and remove disks.

\b
trilith disk add /mnt/b/trilith  an empty folder on the new drive
trilith disk drain chunk-2       move its data to the other disks,
trilith disk remove chunk-2      then remove it

`trilith disk list` shows the names of the disks."""
_EDGE_HELP = """Run caches on other hosts, close to the clients.

`trilith edge add NAME`, on a host of the cluster, prints a token. With that token, `trilith edge run FOLDER` runs
the cache at the other site."""
_BACKUP_HELP = """Back up a cluster, and restore it.

\b
trilith backup add /mnt/backup --full --every 1d --keep 7
trilith backup get /mnt/backup photos/cat.jpg --into photos
trilith backup restore /mnt/backup /srv/new --cluster-key-file cluster.key

A full backup contains everything except cluster.key. Without --full, a backup is one file with only the metadata."""
_backup = _group(_BACKUP_HELP, _BACKUP, {"save": "add"})

SECTIONS: dict[str, dict[str, Entry]] = {
    "Start here": {
        "up": Lazy(".local.up:up", "Run a cluster on this host; the first start creates it."),
        "server": Lazy(".minio_server.command:server", "Run a cluster with MinIO's arguments and environment."),
        "status": Lazy(".local.status:status", "Show the health of hosts and disks, and what to do."),
        "bucket": _group(_BUCKET_HELP, _BUCKET),
        "ls": Lazy(".objects.buckets:ls", "List buckets, or the objects of a bucket."),
        "cp": Lazy(".objects.copy:cp", "Upload, download or copy files and folders."),
        "rm": Lazy(".objects.objects:rm", "Delete objects."),
        "sync": Lazy(".objects.sync:sync", "Synchronize a folder and a bucket, copying only changes."),
        "share": Lazy(".users.share:share", "Share an object or folder with people without an access key."),
        "user": Lazy(".users.users:user", "List, add and remove users, and set their permissions."),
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
        "transact": Lazy(".transact:transact", "Change several objects in one atomic transaction."),
        "thaw": Lazy(".objects.thaw:thaw", "Make an archived object readable for a number of days."),
        "uploads": Lazy(".objects.uploads:uploads", "List and remove unfinished uploads."),
        "job": Lazy(".jobs.job:job", "Monitor and cancel restores, clones and large renames."),
    },
    "Bucket features": {
        "lifecycle": Lazy(".objects.lifecycle:lifecycle", "Expire or move objects and old versions by age."),
        "inventory": Lazy(".objects.inventory:inventory", "Write lists of a bucket's objects as CSV."),
        "lock": Lazy(".objects.locks:lock", "Protect objects from deletion."),
        "website": Lazy(".objects.website:website", "Publish a folder as a website."),
        "cors": Lazy(".objects.settings:cors", "Allow web pages on other sites to access a bucket (CORS)."),
        "watch": Lazy(".objects.watch:watch", "Print the changes of a bucket as they happen."),
        "notification": Lazy(".events.notify:notification", "Send the events of a bucket to a webhook or a broker."),
        "replication": Lazy(".objects.replication:replication", "Keep a copy of a bucket in another store."),
        "target": Lazy(".events.targets:target", "Manage the destinations of notifications and replication."),
    },
    "Users and access": {
        "login": Lazy(".login:login", "Save a cluster's URL and your access key on this machine."),
        "profile": Lazy(".login:profile", "List, choose and remove the profiles of `trilith login`."),
        "group": Lazy(".users.groups:group", "Manage groups of users that share permissions."),
        "key": Lazy(".users.keys:key", "Manage the access keys of users and of root."),
        "ldap": Lazy(".users.ldap:ldap", "Test the LDAP directory that authenticates users."),
        "policy": Lazy(".users.policies:policy", "Attach and set policies; explain who may do what."),
        "kms": Lazy(".users.kms:kms", "Manage the keys that encrypt objects."),
    },
    "Hosts and disks": {
        "init": Lazy(".local.up:init", "Create a cluster without starting it."),
        "service": Lazy(".local.up:service", "Print a systemd unit that starts the cluster at boot."),
        "host": _group(_HOST_HELP, _HOST),
        "join": Lazy(".hosts.join:join", "Join a cluster, with the token from `trilith host add`."),
        "autojoin": Lazy(".hosts.join:autojoin", "Run a host that forms a cluster with others automatically."),
        "disk": _group(_DISK_HELP, _DISK),
        "edge": _group(_EDGE_HELP, _EDGE),
        "class": Lazy(".disks.classes:main", "Define storage classes, such as a set of slower disks."),
    },
    "Maintenance": {
        "recover": Lazy(".metadata.recover:recover", "Rebuild a cluster from its surviving drives."),
        "resume": Lazy(".metadata.resume:resume", "Resume the background work that a restore has paused."),
        "settings": Lazy(".settings.settings:settings", "Show and change the settings of all hosts."),
        "certificate": Lazy(".settings.certificate:certificate", "Replace the TLS certificate that clients see."),
        "check": Lazy(".check.command:check", "Verify that the disks have all objects, and repair them."),
        "apply": Lazy(".declarations.commands:apply", "Set up buckets, users, keys and targets from a file."),
        "export": Lazy(".declarations.commands:export", "Print a file for `apply`, or copy all data to another store."),
        "import": _group("Copy buckets and users from another S3 store.", _IMPORT),
        "alert": Lazy(".monitoring.alerts:alert", "Test the webhook that receives the cluster's alerts."),
        "logs": Lazy(".monitoring.logs:logs", "Print the logs of all hosts."),
        "report": Lazy(".monitoring.report:report", "Write one file for a bug report, without secrets."),
        "trace": Lazy(".monitoring.trace:trace", "Print the requests of all hosts as they complete."),
        "metrics": Lazy(".monitoring.commands:metrics", "Print the configuration for Prometheus and Grafana."),
        "level": Lazy(".metadata.level:level", "Show the feature level, or raise it after an upgrade."),
        "clock": Lazy(".metadata.clock:clock", "Show or confirm the clock that object retention uses."),
        "cluster-key": Lazy(".users.cluster_key:cluster_key", "Replace the key that encrypts all other keys."),
        "process": _group(
            "Restart, stop and start individual processes of this host.\n\n`trilith status` shows the names of the "
            "processes.",
            _PROCESS,
        ),
        "member": Lazy(".metadata.member:member", "Manage the members, the processes that store the metadata."),
    },
    "Tools": {
        "completion": Lazy(".shell.completion:completion", "Print a shell completion script."),
        "man": Lazy(".shell.man:man", "Print the manual page."),
        "openapi": Lazy(".openapi:openapi", "Print the OpenAPI document of an API."),
        # `api` must not import `chaos`, so the command is referenced only by name.
        "chaos": Lazy("chaos.__main__:main", "Inject faults, simulate and measure (for developers)."),
    },
}

LISTED = {name: entry for section in SECTIONS.values() for name, entry in section.items()}

PREDECESSORS: dict[str, Entry] = {
    "mb": Lazy(_BUCKET["add"]),
    "rb": Lazy(_BUCKET["remove"]),
    "versioning": Lazy(".objects.buckets:versioning"),
    "node": _group(
        "The previous name of `trilith disk`, `trilith process` and `trilith host add`.",
        _DISK | _PROCESS | {"add": ".disks.add:add", "invite": ".hosts.invite:invite"},
    ),
    "snapshot": _backup,
    "notify": Lazy(".events.notify:notify"),
    "replicate": Lazy(".objects.replication:replicate"),
}
"""Commands of earlier releases that newer commands have replaced. They still work, but the help does not list them."""

INTERNAL: dict[str, Entry] = {"chart-job": Lazy(".hosts.chart_job:chart_job"), "mc": Lazy(".minio_server.mc:mc")}
"""Commands that only Trilith's own deployment files run. The help does not list them."""
