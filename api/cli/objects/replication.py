"""`trilith replication`: keep a copy of a bucket in another store, and show how far that copy is behind."""

import time

import click
from msgspec.structs import replace

from api.cli.grammar import Verbs, variant
from api.cli.lag import describe_lag
from api.cli.options import BUCKET, TEXT, client_of, reaches_cluster
from api.cli.output import print_json, say
from api.cli.shell.names import complete_bucket
from api.client.http import Client, decode
from api.client.paths import bucket_path
from api.client.progress import shown
from api.native.replication import BucketReplication, Failure, Failures
from api.operations.replication.configuration import ARN_PREFIX, Configuration, Destination, Filter, Rule, Switch
from api.operations.replication.states import LinkState
from cluster.errors import Refused, suppress_refused
from cluster.text import human_bytes, plural

_NONE = BucketReplication(Configuration(rules=()), "", [], sends_kms=False)
_POLL_S = 0.5


@click.command()
@click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
@click.argument("target", type=TEXT, required=False)
@click.option("--prefix", type=TEXT, help="Only keys that begin with this.")
@click.option("--no-existing", is_flag=True, help="Leave out the versions that exist already.")
@click.option("--no-deletes", is_flag=True, help="Leave out delete markers, so that the target keeps showing objects.")
@click.option("--remove", is_flag=True, help="Stop replicating, to TARGET or to all targets. The replicas stay.")
@click.option("--wait", is_flag=True, help="Return when the targets have everything; fail if a version has failed.")
@reaches_cluster
def replicate(
    bucket: str,
    target: str | None,
    prefix: str | None,
    no_existing: bool,
    no_deletes: bool,
    remove: bool,
    wait: bool,
    directory: str | None,
    endpoint: str | None,
    as_json: bool,
) -> None:
    """Replicate a bucket to a target, or show its lag.

    TARGET is a bucket in another store, which `trilith target add` has defined. Replication needs versioning, so the
    command enables it. With BUCKET alone, show the rules and how far each target is behind.
    """
    if (no_existing or no_deletes or prefix is not None) and (target is None or remove):
        raise click.UsageError("--prefix, --no-existing and --no-deletes describe a new rule for a TARGET")
    name = target and target.removeprefix(ARN_PREFIX)
    with client_of(directory, endpoint) as client:
        present = _read(client, bucket)
        if remove:
            _write(client, bucket, present, _without(present.config, bucket, name))
        elif name is not None:
            rule = _new_rule(name, prefix or "", existing=not no_existing, markers=not no_deletes)
            _write_with_versioning(client, bucket, present, _with(present.config, rule))
        found = _read(client, bucket)
        while wait and any(map(_advances, found.links)):
            time.sleep(_POLL_S)
            found = _read(client, bucket)
        failures = _failures(client, bucket) if any(link.waiting for link in found.links) else []
    if as_json:
        print_json({"bucket": bucket, "rules": found.config.rules, "links": found.links, "failures": failures})
    else:
        click.echo("\n".join(map(shown, _lines(bucket, found, failures))))
    if wait and (failed := sum(link.failed for link in found.links)):
        raise Refused("ReplicationFailed", f"{plural(failed, 'version')} of {bucket!r} could not be replicated")


replication = Verbs(
    help="Keep a copy of a bucket in another store.",
    commands={
        "list": variant(replicate, "Show the rules of BUCKET, and how far each target is behind.", "bucket", "wait"),
        "add": variant(
            replicate,
            """Replicate BUCKET to TARGET.

            TARGET is a bucket in another store, which `trilith target add` has defined. Replication needs versioning,
            so the command enables it.
            """,
            "bucket",
            click.Argument(["target"], type=TEXT),
            *("prefix", "no_existing", "no_deletes", "wait"),
        ),
        "remove": variant(
            replicate,
            "Stop replicating BUCKET, to TARGET or to all. The replicas stay.",
            "bucket",
            "target",
            remove=True,
        ),
    },
)


def _advances(link: LinkState) -> bool:
    return not link.failed and (link.waiting > 0 or link.searching)


def _new_rule(target: str, prefix: str, *, existing: bool, markers: bool) -> Rule:
    return Rule(
        id=f"{target}/{prefix}"[:255] if prefix else target,
        filter=Filter(prefix),
        status="Enabled",
        existing_object_replication=_switch(existing),
        destination=Destination(ARN_PREFIX + target),
        delete_marker_replication=_switch(markers),
    )


def _switch(is_on: bool) -> Switch:
    return Switch("Enabled" if is_on else "Disabled")


def _with(config: Configuration, new: Rule) -> Configuration:
    """A rule replaces the one of the same id, or gets the highest priority. Rules of S3's first schema cannot stand
    beside it, so they are rewritten."""
    rules = {
        rule.id: rule
        if rule.filter is not None
        else replace(
            rule, priority=number, prefix=None, filter=Filter(rule.prefix), delete_marker_replication=_switch(True)
        )
        for number, rule in enumerate(config.rules, 1)
    }
    highest = max((rule.priority or 0 for rule in rules.values()), default=0)
    rules[new.id] = replace(new, priority=rules[new.id].priority if new.id in rules else highest + 1)
    return replace(config, rules=tuple(rules.values()))


def _without(config: Configuration, bucket: str, target: str | None) -> Configuration:
    if target is not None and all(rule.target != target for rule in config.rules):
        raise Refused("NoSuchRule", f"the bucket {bucket!r} is not replicated to {target!r}", detail={"status": "404"})
    return replace(config, rules=tuple(rule for rule in config.rules if target not in (None, rule.target)))


def _read(client: Client, bucket: str) -> BucketReplication:
    with suppress_refused("NoSuchRule"):
        return decode(client.call("GET", f"{bucket_path(bucket)}/replication"), BucketReplication)
    return _NONE


def _failures(client: Client, bucket: str) -> list[Failure]:
    """None for a user who may not list the keys."""
    with suppress_refused("AccessDenied"):
        return decode(client.call("GET", f"{bucket_path(bucket)}/replication/failures"), Failures).failures
    return []


def _write(client: Client, bucket: str, present: BucketReplication, new: Configuration) -> None:
    """A concurrent change is refused instead of being lost."""
    path, headers = f"{bucket_path(bucket)}/replication", {"If-Match": f'"{present.tag}"'}
    if new.rules:
        client.send_json("PUT", path, new, headers=headers).body()
    else:
        client.call("DELETE", path, headers=headers).body()


def _write_with_versioning(client: Client, bucket: str, present: BucketReplication, new: Configuration) -> None:
    """Versioning cannot be turned off again, so it is enabled only if nothing else is wrong."""
    try:
        _write(client, bucket, present, new)
    except Refused as error:
        if error.code != "NoVersioning":
            raise
        client.send_json("PUT", f"{bucket_path(bucket)}/versioning", b'{"versioning": "enabled"}').body()
        say(f"enabled versioning of {shown(bucket)}: old versions stay until a lifecycle rule removes them")
        _write(client, bucket, present, new)


def _lines(bucket: str, found: BucketReplication, failures: list[Failure]) -> list[str]:
    lines = []
    for link in found.links:
        sent = f"{plural(link.sent, 'version')} sent ({human_bytes(link.sent_bytes)})"
        lines.append(f"{bucket} -> {link.target}: {describe_lag(link)}; {sent}")
        rules = (rule for rule in found.config.rules if rule.target == link.target)
        lines += (f"  rule {rule.id}: {_scope(rule, sends_kms=found.sends_kms)}" for rule in rules)
        if link.error:
            lines.append(f"  the target cannot be used: {link.error}")
        if link.unsendable:
            lines.append(
                f"  not replicated, because only their clients have the keys: {plural(link.unsendable, 'version')}"
            )
        lines += (f"  {one.key} ({one.version_id}): {one.error}" for one in failures if one.target == link.target)
    return lines or [f"{bucket} is not replicated"]


def _scope(rule: Rule, *, sends_kms: bool) -> str:
    route = rule.route
    words = [f"keys under {route.prefix}" if route.prefix else "all keys"]
    words += (f"tag {key}={value}" for key, value in route.tags.items())
    words += ["existing and new versions" if route.existing else "new versions"]
    words += ["with delete markers" if route.markers else "without delete markers"]
    if rule.status == "Enabled" and not (route.kms and sends_kms):
        words.append("without SSE-KMS objects")
    return ", ".join(words) + ("" if rule.status == "Enabled" else " (disabled)")
