"""The table of all commands, in the order of `trilith --help`.

The module of a command is imported only when the command runs, so that a small command such as `ls` starts quickly.
"""

from collections.abc import Mapping
from typing import NamedTuple

from api.cli.grammar import CommandGroup


class LazyCommand(NamedTuple):
    """A command that is imported on first use. `source` is the argument for `grammar.load_command`, and `summary` is
    the command's line in `trilith --help`."""

    source: str
    summary: str = ""


type CommandEntry = LazyCommand | CommandGroup


def _command_group(text: str, sources: Mapping[str, str]) -> CommandGroup:
    """Build a command group whose subcommands come from several modules. The first line of `text` is the group's
    summary in `trilith --help`."""
    return CommandGroup(help=text, sources=sources)


_HOST = {
    "list": ".hosts.listing:show",
    "add": ".hosts.invite:invite",
    "replace": ".hosts.invite:replace",
    "remove": ".hosts.remove:remove",
}
_DISK = {
    "list": ".disks.listing:show",
    "add": ".disks.add:add",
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
    "list": ".objects.listing:list_buckets",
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
_STANDBY = {
    "list": ".standby:show",
    "add": ".standby:add",
    "set": ".standby:change",
    "remove": ".standby:remove",
    "skip": ".standby:skip",
    "drill": ".standby:drill",
    "promote": ".standby:promote",
    "lost": ".standby:lost",
}
_BACKUP = {
    "list": ".metadata.backup:show",
    "add": ".metadata.backup:save",
    "remove": ".metadata.full_backup:remove",
    "ls": ".metadata.extract:ls",
    "get": ".metadata.extract:get",
    "schedules": ".metadata.schedules:schedules",
    "unschedule": ".metadata.schedules:unschedule",
    "password": ".metadata.password:set_password",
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
_STANDBY_HELP = """Keep a second site that can replace this one.

`trilith standby add NAME` prints a token. With that token, `trilith server FOLDER --standby TOKEN` follows this
cluster."""
_BACKUP_HELP = """Back up a cluster, and restore it.

\b
trilith backup add /mnt/backup --every 1d --keep 7
trilith backup get /mnt/backup photos/cat.jpg --into photos
trilith backup restore /mnt/backup /srv/new

A restore needs only the backup and its password: the backup password, or else a root password that you have chosen."""

HELP_SECTIONS: dict[str, dict[str, CommandEntry]] = {
    "Start here": {
        "up": LazyCommand(".local.up:up", "Run a cluster on this host; the first start creates it."),
        "server": LazyCommand(".minio_server.command:server", "Run a cluster with MinIO's arguments and environment."),
        "status": LazyCommand(".local.status:status", "Show the health of hosts and disks, and what to do."),
        "bucket": _command_group(_BUCKET_HELP, _BUCKET),
        "ls": LazyCommand(".objects.listing:ls", "List buckets, or the objects of a bucket."),
        "cp": LazyCommand(".objects.copy:cp", "Upload, download or copy files and folders."),
        "rm": LazyCommand(".objects.objects:rm", "Delete objects."),
        "sync": LazyCommand(".objects.sync:sync", "Synchronize a folder and a bucket, copying only changes."),
        "share": LazyCommand(".users.share:share", "Share an object or folder with people without an access key."),
        "user": LazyCommand(".users.users:user", "List, add and remove users, and set their permissions."),
        "backup": _command_group(_BACKUP_HELP, _BACKUP),
        "down": LazyCommand(".local.up:down", "Stop the cluster on this host."),
    },
    "Objects": {
        "put": LazyCommand(".objects.objects:put", "Upload a file, a folder or standard input."),
        "get": LazyCommand(".objects.objects:get", "Download an object, an old version or a folder."),
        "cat": LazyCommand(".objects.objects:cat", "Print an object."),
        "mv": LazyCommand(".jobs.move:mv", "Rename an object or a folder, without copying it."),
        "stat": LazyCommand(".objects.objects:stat", "Show the metadata of an object."),
        "find": LazyCommand(".objects.search:find", "Find objects by name, size, age, tags or metadata."),
        "du": LazyCommand(".objects.search:du", "Show the number and the total size of objects."),
        "tag": LazyCommand(".objects.settings:tag", "Show, set and remove the tags of objects and buckets."),
        "transact": LazyCommand(".transact:transact", "Change several objects in one atomic transaction."),
        "thaw": LazyCommand(".objects.thaw:thaw", "Make an archived object readable for a number of days."),
        "uploads": LazyCommand(".objects.uploads:uploads", "List and remove unfinished uploads."),
        "job": LazyCommand(".jobs.job:job", "Monitor and cancel restores, clones and large renames."),
    },
    "Bucket features": {
        "lifecycle": LazyCommand(".objects.lifecycle:lifecycle", "Expire or move objects and old versions by age."),
        "inventory": LazyCommand(".objects.inventory:inventory", "Write lists of a bucket's objects as CSV."),
        "lock": LazyCommand(".objects.locks:lock", "Protect objects from deletion."),
        "website": LazyCommand(".objects.website:website", "Publish a folder as a website."),
        "cors": LazyCommand(".objects.settings:cors", "Allow web pages on other sites to access a bucket (CORS)."),
        "watch": LazyCommand(".objects.watch:watch", "Print the changes of a bucket as they happen."),
        "notification": LazyCommand(
            ".events.notify:notification", "Send the events of a bucket to a webhook or a broker."
        ),
        "replication": LazyCommand(".objects.replication:replication", "Keep a copy of a bucket in another store."),
        "target": LazyCommand(".events.targets:target", "Manage the destinations of notifications and replication."),
    },
    "Users and access": {
        "login": LazyCommand(".login:login", "Save a cluster's URL and your access key on this machine."),
        "profile": LazyCommand(".login:profile", "List, choose and remove the profiles of `trilith login`."),
        "group": LazyCommand(".users.groups:group", "Manage groups of users that share permissions."),
        "key": LazyCommand(".users.keys:key", "Manage the access keys of users and of root."),
        "ldap": LazyCommand(".users.ldap:ldap", "Test the LDAP directory that authenticates users."),
        "policy": LazyCommand(".users.policies:policy", "Attach and set policies; explain who may do what."),
        "kms": LazyCommand(".users.kms:kms", "Manage the keys that encrypt objects."),
    },
    "Hosts and disks": {
        "init": LazyCommand(".local.up:init", "Create a cluster without starting it."),
        "service": LazyCommand(".local.up:service", "Print a systemd unit that starts the cluster at boot."),
        "host": _command_group(_HOST_HELP, _HOST),
        "join": LazyCommand(".hosts.join:join", "Join a cluster, with the token from `trilith host add`."),
        "autojoin": LazyCommand(".hosts.join:autojoin", "Run a host that forms a cluster with others automatically."),
        "disk": _command_group(_DISK_HELP, _DISK | {"layout": ".disks.layout:layout"}),
        "standby": _command_group(_STANDBY_HELP, _STANDBY),
        "edge": _command_group(_EDGE_HELP, _EDGE),
        "class": LazyCommand(".disks.classes:main", "Define storage classes, such as a set of slower disks."),
    },
    "Maintenance": {
        "recover": LazyCommand(".metadata.recover:recover", "Rebuild a cluster from its surviving drives."),
        "resume": LazyCommand(
            ".metadata.resume:resume", "Resume the background work that a restore or a move has paused."
        ),
        "settings": LazyCommand(".settings.settings:settings", "Show and change the settings of all hosts."),
        "certificate": LazyCommand(
            ".settings.certificate:certificate", "Replace the TLS certificate that clients see."
        ),
        "check": LazyCommand(".check.command:check", "Verify that the disks have all objects, and repair them."),
        "apply": LazyCommand(".declarations.commands:apply", "Set up buckets, users, keys and targets from a file."),
        "export": LazyCommand(
            ".declarations.commands:export", "Print a file for `apply`, or copy all data to another store."
        ),
        "import": _command_group("Copy buckets and users from another S3 store.", _IMPORT),
        "alert": LazyCommand(".monitoring.alerts:alert", "Test the webhook that receives the cluster's alerts."),
        "logs": LazyCommand(".monitoring.logs:logs", "Print the logs of all hosts."),
        "report": LazyCommand(".monitoring.report:report", "Write one file for a bug report, without secrets."),
        "trace": LazyCommand(".monitoring.trace:trace", "Print the requests of all hosts as they complete."),
        "metrics": LazyCommand(".monitoring.commands:metrics", "Print the configuration for Prometheus and Grafana."),
        "level": LazyCommand(".metadata.level:level", "Show the feature level, or raise it after an upgrade."),
        "clock": LazyCommand(".metadata.clock:clock", "Show or confirm the clock that object retention uses."),
        "cluster-key": LazyCommand(".users.cluster_key:cluster_key", "Replace the key that encrypts all other keys."),
        "process": _command_group(
            "Restart, stop and start individual processes of this host.\n\n`trilith status` shows the names of the "
            "processes.",
            _PROCESS,
        ),
        "member": LazyCommand(".metadata.member:member", "Manage the members, the processes that store the metadata."),
    },
    "Tools": {
        "completion": LazyCommand(".shell.completion:completion", "Print a shell completion script."),
        "man": LazyCommand(".shell.man:man", "Print the manual page."),
        "openapi": LazyCommand(".openapi:openapi", "Print the OpenAPI document of an API."),
        # `api` must not import `chaos`, so the command is referenced only by name.
        "chaos": LazyCommand("chaos.__main__:main", "Inject faults, simulate and measure (for developers)."),
    },
}

LISTED_COMMANDS = {name: entry for section in HELP_SECTIONS.values() for name, entry in section.items()}

SHORT_COMMANDS = {"mb": LazyCommand(_BUCKET["add"]), "rb": LazyCommand(_BUCKET["remove"])}
"""The names that users know from the AWS CLI and from `mc`. The help names them below the list of commands."""

INTERNAL_COMMANDS: dict[str, CommandEntry] = {
    "chart-job": LazyCommand(".hosts.chart_job:chart_job"),
    "mc-alias": LazyCommand(".minio_server.local_alias:mc_alias"),
}
"""Commands that only Trilith's own deployment files run. The help does not list them."""
