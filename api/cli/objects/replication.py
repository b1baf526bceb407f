"""`trilith replication`: replicates a bucket to another store, shows the replication lag, and verifies the replicas."""

import shlex
import time
from collections.abc import Callable
from functools import partial
from urllib.parse import unquote

import click
from msgspec.structs import replace

from api.cli.grammar import CommandGroup
from api.cli.lag import describe_replication_lag
from api.cli.options import BUCKET, PREFIX, TEXT, SelectedCluster, partial_name_option, uses_object_port
from api.cli.output import print_json, print_message, progress_meter
from api.cli.shell.names import complete_bucket
from api.client.progress import escape_for_terminal
from api.core.operations.replication.configuration import (
    ARN_PREFIX,
    Configuration,
    Destination,
    Filter,
    Rule,
    default_replication_rule_id,
    make_feature_switch,
)
from api.core.operations.replication.states import LinkState, VerificationState
from api.protocols.rest.replication_schema import (
    WARNING_HEADER,
    BucketReplication,
    Failure,
    Failures,
    ReplicaDifference,
    ReplicaDifferences,
    VerifyRequest,
)
from cluster.errors import Refused, suppress_refused
from cluster.text import human_bytes, plural
from trilith._client.http import HttpClient, decode
from trilith._client.paths import bucket_path
from trilith._protocol.folder_names import KeySelection

_NO_REPLICATION = BucketReplication(Configuration(rules=()), "", [], sends_kms=False)
_POLL_S = 0.2
_STATUS_INTERVAL_S = 30.0
"""How often a command that waits for bucket replication prints the replication state."""

_PAUSED_MESSAGE = "this cluster was restored, and replicates nothing until `trilith resume`"

_DIFFERENCE_LABELS = {
    "missing": "missing",
    "differs": "different",
    "not_deleted": "not deleted at the target",
    "newer": "newer at the target",
    "unreadable": "not comparable",
    "waiting": "still waiting",
    "left_out": "left out",
    "extra": "only at the target",
}


_wait_option = click.option(
    "--wait", is_flag=True, help="Wait until the targets are up to date, and fail if a target cannot catch up."
)


@click.group(cls=CommandGroup)
def replication() -> None:
    """Keep a copy of a bucket in another store."""


@replication.command("list")
@click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
@_wait_option
@uses_object_port
def show(bucket: str, wait: bool, cluster: SelectedCluster, as_json: bool) -> None:
    """Show the rules of BUCKET, and how far each target is behind.

    With --wait, the command first retries the failed versions, if you may set the rules. It exits with 1 if a version
    fails again or is excluded, if a verification has found differences, if no rule is enabled, or if the target is down
    and nothing is pending.

    `trilith stat` and the header x-amz-replication-status show the state of one version.
    """
    _report_replication(cluster.client(), bucket, wait=wait, as_json=as_json)


@replication.command()
@click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
@click.argument("target", type=TEXT)
@click.option("--prefix", type=PREFIX, help="Replicate only this folder, such as photos/.")
@partial_name_option
@click.option("--no-existing", is_flag=True, help="Replicate only new versions, not the existing ones.")
@click.option(
    "--no-deletes",
    is_flag=True,
    help="Do not replicate delete markers, so that deleted objects stay visible at the target.",
)
@_wait_option
@uses_object_port
def add(
    bucket: str,
    target: str,
    prefix: str | None,
    is_partial: bool,
    no_existing: bool,
    no_deletes: bool,
    wait: bool,
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Replicate BUCKET to TARGET.

    TARGET is a bucket in another store, defined with `trilith target add`. Replication needs versioning, so the command
    enables it. If the rule already exists, versions that are missing at TARGET are sent again.

    The rule is refused if the bucket has default encryption or object lock, and TARGET lacks that feature. SSE-KMS
    objects are sent only if you are an administrator, and the key for TARGET must be allowed to use its encryption key.
    Versioning cannot be suspended while the bucket has rules.

    Objects keep their keys, so give each bucket its own bucket at the target. Add a lifecycle rule there that aborts
    unfinished uploads, because an interrupted transfer can leave one. Every host must be able to reach the target.
    While the existing versions of a large bucket are sent, silence the alert TrilithReplicationBehind. A change of the
    rules or the target applies from the next write on.

    A target without versioning keeps only current versions. Only a Trilith target can refuse a delayed request, so
    another store can in rare cases end up with an older version on top.
    """
    prefix = KeySelection(prefix or "", is_partial).rule_prefix()
    client, name = cluster.client(), target.removeprefix(ARN_PREFIX)
    current = _fetch_replication(client, bucket)
    rule = _new_replication_rule(name, prefix, existing=not no_existing, markers=not no_deletes)
    _store_replication_and_enable_versioning(client, bucket, current, _config_with_rule(current.config, rule))
    if not no_existing and any(
        one.target == name and (one.id == rule.id or not prefix) for one in current.config.rules
    ):
        _resend_missing_versions(client, bucket, name)
    _report_replication(client, bucket, wait=wait, as_json=as_json)


@replication.command()
@click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
@click.argument("target", type=TEXT, required=False)
@uses_object_port
def remove(bucket: str, target: str | None, cluster: SelectedCluster, as_json: bool) -> None:
    """Stop replicating BUCKET, to TARGET or to all targets. Existing replicas are kept."""
    client, name = cluster.client(), target and target.removeprefix(ARN_PREFIX)
    current = _fetch_replication(client, bucket)
    _store_replication_config(client, bucket, current, _without_rules_for_target(current.config, bucket, name))
    _report_replication(client, bucket, wait=False, as_json=as_json)


@replication.command()
@click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
@click.argument("target", type=TEXT, required=False)
@click.option("--read", is_flag=True, help="Also download each replica, and compare its content.")
@click.option("--repair", is_flag=True, help="Resend missing or different versions, and then compare again.")
@click.option("--overwrite", is_flag=True, help="With --repair, also replace objects that are newer at the target.")
@click.option("--cancel", is_flag=True, help="Cancel the comparison, and discard its results.")
@uses_object_port
def verify(
    bucket: str,
    target: str | None,
    read: bool,
    repair: bool,
    overwrite: bool,
    cancel: bool,
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Compare BUCKET with its replicas, at TARGET or at all targets.

    The command fails if a target lacks something. The comparison runs in the cluster, and continues after an
    interruption or a restart. Run the same command again to wait for it.

    Objects that exist only at the target are not an error. Use --cancel if the missing replicas are expected, for
    example because the target's lifecycle rules have expired them.

    The cluster starts a comparison by itself after a restore, and when the replica that it sent last is missing. It
    needs s3:ListBucketVersions at the target for versions that came from there, or were sent under a removed rule.

    Replication never deletes a version at the target. So if --repair sends a version again to a target with versioning,
    the earlier replica stays. It keeps its locks, and stays unencrypted if it was unencrypted.
    """
    if overwrite and not repair:
        raise click.UsageError("--overwrite needs --repair")
    if cancel and (read or repair):
        raise click.UsageError("--cancel excludes --read and --repair")
    name = target and target.removeprefix(ARN_PREFIX)
    with cluster.client() as client:
        if cancel:
            client.call("DELETE", _verification_api_path(bucket), query={"target": name} if name else None).body()
            _print_replication(client, bucket, _fetch_replication(client, bucket), as_json=as_json)
            return
        client.send_json(
            "POST", _verification_api_path(bucket), VerifyRequest(name or "", read, repair, overwrite)
        ).body()
        _request_replication_recheck(client, bucket)
        _wait_for_replication_targets(
            client, bucket, name, lambda link: link.checking or (link.is_verifying and not link.error)
        )
        found = _wait_for_replication_targets(
            client, bucket, name, partial(_is_sending_older_versions, time.monotonic())
        )
        _print_replication(client, bucket, found, as_json=as_json)
    _require_replication_complete(bucket, found)
    if any(link.verification is None for link in found.links):
        raise Refused("ReplicationFailed", f"the comparison of {bucket!r} was cancelled")


def _report_replication(client: HttpClient, bucket: str, *, wait: bool, as_json: bool) -> None:
    """Print the state of a bucket's replication. With `wait`, first wait for the targets, and raise Refused
    (ReplicationFailed) if one cannot catch up."""
    if not wait:
        _print_replication(client, bucket, _fetch_replication(client, bucket), as_json=as_json)
        return
    _request_replication_recheck(client, bucket)
    found = _wait_for_replication_targets(client, bucket, None, _is_replication_progressing)
    _print_replication(client, bucket, found, as_json=as_json)
    _require_replication_complete(bucket, found)


# ---- waiting


def _is_replication_progressing(link: LinkState) -> bool:
    is_repairing = link.is_verifying and link.verification is not None and link.verification.repair
    is_undecided = link.is_verifying_suspect_replicas and (is_repairing or not link.differences) and not link.error
    return link.checking or is_undecided or (not link.failed and (link.waiting > 0 or link.searching))


def _is_sending_older_versions(moment: float, link: LinkState) -> bool:
    """Return whether the replication to a target is still sending versions from before `moment`. A verification of the
    replicas skips such pending versions, so the command must wait for them."""
    return link.lag_s > time.monotonic() - moment and not (link.failed or link.error)


def _request_replication_recheck(client: HttpClient, bucket: str) -> None:
    """Ask the steward to recheck the bucket's replication to each target, so that a waiting command does not stop
    because of outdated state."""
    with suppress_refused("AccessDenied"):
        client.call("POST", f"{bucket_path(bucket)}/replication/check").body()


def _wait_for_replication_targets(
    client: HttpClient, bucket: str, target: str | None, keeps_waiting: Callable[[LinkState], bool]
) -> BucketReplication:
    """Poll the bucket's replication state until `keeps_waiting` is false for `target` (for all targets if it is None),
    and return that state."""
    say_at = time.monotonic() + _STATUS_INTERVAL_S
    with progress_meter(in_bytes=False) as progress:
        while True:
            found = _fetch_replication(client, bucket)
            found.links = [link for link in found.links if target in (None, link.target)]
            if found.paused or (link := next(filter(keeps_waiting, found.links), None)) is None:
                return found
            state = "waiting for the steward" if link.checking else link.error or describe_replication_lag(link)
            progress.start(f"{bucket} -> {link.target}: {state}", None)
            progress.add(link.verification.checked if link.verification and link.is_verifying else link.sent)
            if time.monotonic() >= say_at and not progress.is_shown:
                print_message(escape_for_terminal(f"{bucket} -> {link.target}: {state}"))
                say_at = time.monotonic() + _STATUS_INTERVAL_S
            time.sleep(_POLL_S)


def _require_replication_complete(bucket: str, found: BucketReplication) -> None:
    """Check that the targets are known to have every version, and raise Refused (ReplicationFailed) with the reasons
    otherwise."""
    links, enabled = found.links, {rule.target for rule in found.config.rules if rule.status == "Enabled"}
    faults = [f"the target {link.target!r} cannot be used" for link in links if link.error]
    if failed := sum(link.failed + link.left_out for link in links):
        faults.append(f"{plural(failed, 'version')} of {bucket!r} could not be replicated")
    if differences := sum(link.differences for link in links):
        faults.append(f"{bucket!r} and its replicas have {plural(differences, 'difference')}")
    faults += (f"all rules for {link.target!r} are disabled" for link in links if link.target not in enabled)
    faults += [_PAUSED_MESSAGE] if found.paused else []
    if faults or not links:
        raise Refused("ReplicationFailed", "; ".join(faults) or f"the bucket {bucket!r} is not replicated")


def _resend_missing_versions(client: HttpClient, bucket: str, target: str) -> None:
    """Start a comparison with the target, with repair, to resend the versions that the target has lost. The normal
    replication of existing versions would skip them, because they were sent before."""
    client.send_json("POST", _verification_api_path(bucket), VerifyRequest(target, repair=True)).body()
    print_message(
        f"comparing {escape_for_terminal(bucket)} with {escape_for_terminal(target)}, to send what is missing there"
    )


def _verification_api_path(bucket: str) -> str:
    return f"{bucket_path(bucket)}/replication/verification"


# ---- the rules


def _new_replication_rule(target: str, prefix: str, *, existing: bool, markers: bool) -> Rule:
    return Rule(
        id=default_replication_rule_id(target, prefix),
        filter=Filter(prefix),
        status="Enabled",
        existing_object_replication=make_feature_switch(existing),
        destination=Destination(ARN_PREFIX + target),
        delete_marker_replication=make_feature_switch(markers),
    )


def _config_with_rule(config: Configuration, new: Rule) -> Configuration:
    """Return the configuration with the rule `new`, which replaces a rule with the same id or else gets the highest
    priority.

    Rules in S3's original (V1) schema cannot be mixed with the new rule, so they are converted.
    """
    rules = {
        rule.id: rule
        if rule.filter is not None
        else replace(
            rule,
            priority=number,
            prefix=None,
            filter=Filter(rule.prefix),
            delete_marker_replication=make_feature_switch(True),
        )
        for number, rule in enumerate(config.rules, 1)
    }
    highest = max((rule.priority or 0 for rule in rules.values()), default=0)
    rules[new.id] = replace(new, priority=rules[new.id].priority if new.id in rules else highest + 1)
    return replace(config, rules=tuple(rules.values()))


def _without_rules_for_target(config: Configuration, bucket: str, target: str | None) -> Configuration:
    if target is not None and all(rule.target != target for rule in config.rules):
        raise Refused("NoSuchRule", f"the bucket {bucket!r} is not replicated to {target!r}", detail={"status": "404"})
    return replace(config, rules=tuple(rule for rule in config.rules if target not in (None, rule.target)))


def _fetch_replication(client: HttpClient, bucket: str) -> BucketReplication:
    with suppress_refused("NoSuchRule"):
        return decode(client.call("GET", f"{bucket_path(bucket)}/replication"), BucketReplication)
    return _NO_REPLICATION


def _store_replication_config(client: HttpClient, bucket: str, current: BucketReplication, new: Configuration) -> None:
    """Store the new replication configuration, or delete it if it has no rules. A concurrent change is refused instead
    of being overwritten."""
    path, headers = f"{bucket_path(bucket)}/replication", {"If-Match": f'"{current.tag}"'}
    if new.rules:
        response = client.send_json("PUT", path, new, headers=headers)
        response.body()
        for warning in response.headers.get_all(WARNING_HEADER, ()):
            print_message(f"warning: {escape_for_terminal(unquote(warning))}")
    else:
        client.call("DELETE", path, headers=headers).body()


def _store_replication_and_enable_versioning(
    client: HttpClient, bucket: str, current: BucketReplication, new: Configuration
) -> None:
    """Store the replication configuration, and enable versioning if the bucket needs it. Versioning cannot be turned
    off again, so it is enabled only if nothing else is wrong."""
    try:
        _store_replication_config(client, bucket, current, new)
    except Refused as error:
        if error.code != "NoVersioning":
            raise
        client.send_json("PUT", f"{bucket_path(bucket)}/versioning", b'{"versioning": "enabled"}').body()
        print_message(
            f"enabled versioning of {escape_for_terminal(bucket)}: old versions stay until a lifecycle rule removes "
            "them"
        )
        _store_replication_config(client, bucket, current, new)


# ---- the output


def _print_replication(client: HttpClient, bucket: str, found: BucketReplication, *, as_json: bool) -> None:
    failures, differences = [], []
    with suppress_refused("AccessDenied"):  # a user who may not list the bucket's keys sees only the replication counts
        if any(link.waiting for link in found.links):
            failures = decode(client.call("GET", f"{bucket_path(bucket)}/replication/failures"), Failures).failures
        if any(link.verification for link in found.links):
            differences = decode(client.call("GET", _verification_api_path(bucket)), ReplicaDifferences).differences
    if as_json:
        named = {"failures": failures, "differences": differences}
        print_json({"bucket": bucket, "rules": found.config.rules, "links": found.links, **named})
    else:
        click.echo("\n".join(map(escape_for_terminal, _replication_lines(bucket, found, failures, differences))))


def _replication_lines(
    bucket: str, found: BucketReplication, failures: list[Failure], differences: list[ReplicaDifference]
) -> list[str]:
    lines = [_PAUSED_MESSAGE] if found.paused else []
    for link in found.links:
        sent = f"{plural(link.sent, 'version')} sent ({human_bytes(link.sent_bytes)})"
        lines.append(f"{bucket} -> {link.target}: {describe_replication_lag(link)}; {sent}")
        rules = (rule for rule in found.config.rules if rule.target == link.target)
        lines += (f"  rule {rule.id}: {_describe_rule_scope(rule, sends_kms=found.sends_kms)}" for rule in rules)
        if link.error:
            lines.append(f"  the target cannot be used: {link.error}")
        if link.left_out:
            lines.append(
                "  versions with SSE-C are never replicated, and versions with SSE-KMS only if an administrator has "
                "set the rules; if the key got a later write at the target first, "
                f"`trilith replication verify {shlex.quote(bucket)} --repair` sends the version"
            )
        lines += (f"  {one.key} ({one.version_id}): {one.error}" for one in failures if one.target == link.target)
        if link.verification is not None:
            lines += _verification_lines(
                bucket, link.verification, [one for one in differences if one.target == link.target]
            )
    return lines or [f"{bucket} is not replicated"]


def _verification_lines(bucket: str, state: VerificationState, differences: list[ReplicaDifference]) -> list[str]:
    verb = "read" if state.read else "compared"
    counts = [f"{plural(state.checked, 'version')} ({human_bytes(state.checked_bytes)}) {verb}"]
    counts += [f"{state.repaired:,} sent again"] if state.repaired else []
    counts += (f"{state.found[kind]:,} {words}" for kind, words in _DIFFERENCE_LABELS.items() if kind in state.found)
    lines = [f"  {'verifying since' if state.running else 'verified'} {state.time}: {', '.join(counts)}"]
    for one in differences:
        if one.kind == "waiting":  # pending versions are already listed among the failures, with their causes
            continue
        name = f"{one.key} ({one.version_id})" if one.version_id else one.key
        lines.append("    " + ": ".join(filter(None, (name, _DIFFERENCE_LABELS[one.kind], one.detail))))
    repair = f"trilith replication verify {shlex.quote(bucket)}{' --read' * state.read} --repair"
    if state.found.keys() & {"missing", "differs", "not_deleted"} and not (state.repair or state.repaired):
        lines.append(f"  to send them again: {repair}")
    if "newer" in state.found:
        lines.append(f"  copy back the newer objects that you need; to replace the rest: {repair} --overwrite")
    return lines


def _describe_rule_scope(rule: Rule, *, sends_kms: bool) -> str:
    route = rule.route
    words = [f"keys under {route.prefix}" if route.prefix else "all keys"]
    words += (f"tag {key}={value}" for key, value in route.tags.items())
    words += ["existing and new versions" if route.existing else "new versions"]
    words += ["with delete markers" if route.markers else "without delete markers"]
    if rule.status == "Enabled" and not (route.kms and sends_kms):
        words.append("without SSE-KMS objects")
    return ", ".join(words) + ("" if rule.status == "Enabled" else " (disabled)")
