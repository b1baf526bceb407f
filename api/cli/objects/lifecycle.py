"""`trilith lifecycle`: manages the rules that expire a bucket's objects, old versions and uploads, or move them to
another storage class."""

import itertools
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from datetime import datetime
from typing import Any

import click
import msgspec

from api.cli.grammar import SYNONYMS, CommandGroup
from api.cli.options import (
    BUCKET,
    PREFIX,
    TEXT,
    SelectedCluster,
    SizeType,
    apply_option_decorators,
    partial_name_option,
    read_json_or_xml_file,
    uses_object_port,
    yes_option,
)
from api.cli.output import confirm, print_json, print_message
from api.cli.shell.names import complete_bucket, complete_file
from api.client.progress import escape_for_terminal
from api.core.operations.lifecycle.configuration import (
    AbortUploads,
    And,
    Configuration,
    Expiration,
    Filter,
    NoncurrentExpiration,
    NoncurrentTransition,
    Rule,
    Tag,
    Transition,
)
from api.core.operations.lifecycle.json_form import parse_json
from api.protocols.rest.lifecycle_schema import BucketLifecycle, Planned, PlanPage
from api.protocols.s3.formats.lifecycle import ROOT, parse_configuration
from api.protocols.s3.protocol import xml
from api.runtime.http.timestamps import parse_iso_ms
from cluster.errors import Refused, suppress_refused
from cluster.text import human_bytes
from metaraft.protocol.commands.lifecycle import COLDNESS, Action
from metaraft.protocol.level_limits import RAISED_LIMITS
from trilith._client.http import HttpClient, Response
from trilith._client.paths import bucket_path
from trilith._protocol.folder_names import KeySelection

_ACTION_NOUNS: dict[Action, str] = {
    "current": "object",
    "noncurrent": "old version",
    "marker": "delete marker",
    "upload": "upload",
}

_bucket_argument = click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)


def _rule_options[**P](function: Callable[P, None]) -> Callable[P, None]:
    """Add the argument FILE, and the options that define a single rule as an alternative to FILE, to a command."""
    days = click.IntRange(min=1)
    kept = click.IntRange(1, RAISED_LIMITS.newer_versions)
    age = click.IntRange(min=0)
    classes = click.Choice([name for name, coldness in COLDNESS.items() if coldness])
    options = (
        click.argument("file", required=False, shell_complete=complete_file),
        click.option("--expire-days", type=days, metavar="DAYS", help="Delete objects that are this many days old."),
        click.option("--expire-date", type=click.DateTime(["%Y-%m-%d"]), help="Delete objects from this day on (UTC)."),
        click.option(
            "--noncurrent-days",
            type=days,
            metavar="DAYS",
            help="Remove old versions this many days after they were replaced.",
        ),
        click.option(
            "--keep-versions", type=kept, metavar="N", help="Keep N old versions in addition to the current one."
        ),
        click.option(
            "--expire-markers", is_flag=True, help="Remove delete markers that have no versions left behind them."
        ),
        click.option(
            "--abort-uploads-days",
            type=days,
            metavar="DAYS",
            help="Abort multipart uploads that are this many days old.",
        ),
        click.option(
            "--move-days",
            type=age,
            metavar="DAYS",
            help="Move objects that are this many days old to the storage class in --to.",
        ),
        click.option(
            "--move-noncurrent-days",
            type=age,
            metavar="DAYS",
            help="Move old versions to the storage class in --to, this many days after they were replaced.",
        ),
        click.option(
            "--to", type=classes, metavar="CLASS", help="The storage class to move objects to, such as STANDARD_IA."
        ),
        click.option("--prefix", type=PREFIX, help="Apply the rule only to this folder, such as logs/."),
        partial_name_option,
        click.option(
            "--tag",
            "tags",
            type=TEXT,
            multiple=True,
            metavar="KEY=VALUE",
            help="Apply the rule only to objects with this tag.",
        ),
        click.option("--larger-than", type=SizeType(), help="Only objects above this size."),
        click.option("--smaller-than", type=SizeType(), help="Only objects below this size."),
        click.option(
            "--rule",
            "rule_id",
            metavar="NAME",
            type=TEXT,
            help="Name of the rule (default: derived from its conditions).",
        ),
    )
    return apply_option_decorators(function, options)


@click.group(cls=CommandGroup, synonyms=SYNONYMS | {"add": "set", "create": "set"})
def lifecycle() -> None:
    """Expire objects and old versions by age, or move them to another storage class.

    \b
    trilith lifecycle set logs --expire-days 30
    """


@lifecycle.command("set")
@_bucket_argument
@_rule_options
@yes_option
@uses_object_port
def set_rules(bucket: str, yes: bool, cluster: SelectedCluster, as_json: bool, **given: Any) -> None:
    """Add a lifecycle rule to BUCKET, or replace all its rules with the rules in FILE.

    A new rule replaces an existing rule with the same name. With default names, that is the rule for the same objects.
    FILE (or - for standard input) contains XML, or JSON in the format of the AWS CLI or of `mc ilm export`. The rules
    take effect within a minute, so try them with `trilith lifecycle plan` first.

    A bucket can have 1,000 rules, and a rule without a filter applies to all objects. If several rules apply, the
    earliest wins. An imported or replicated version has the age of its original. A delete marker that is not current
    counts as an old version, and --expire-days also removes a marker that is the only version of its key.

    A version moves only to a colder class. From warm to cold, the classes are STANDARD_IA, INTELLIGENT_TIERING,
    ONEZONE_IA, GLACIER_IR, GLACIER and DEEP_ARCHIVE. Unlike in S3, no class requires a minimum age. In FILE, one rule
    may have several transitions, and a transition may use a Date or NewerNoncurrentVersions.

    Setting the rules again starts a scan at once, and replaces rules that are unreadable.
    """
    new = _rules_from_arguments(**given)
    if new is None:
        raise click.UsageError("give a FILE, or an action such as --expire-days 30")
    passed = [*filter(_has_past_expiry_date, (new,) if isinstance(new, Rule) else new.rules)]
    for each in passed:
        date = (
            "--expire-date"
            if each is new
            else f"the date of the rule {escape_for_terminal(each.id or _default_rule_name(each.scope))}"
        )
        print_message(
            f"warning: {date} has passed, so all matching objects in {escape_for_terminal(bucket)} are deleted "
            "immediately"
        )
    if passed and not yes and sys.stdin.isatty():
        confirm()
    with cluster.client() as client:
        revision = None
        if isinstance(new, Rule):
            current = _fetch_lifecycle_or_none(client, bucket)
            revision, before = (0, Configuration(())) if current is None else (current.revision, current.config)
            rules = {rule.id: rule for rule in (*before.rules, new)}
            for replaced in (rule for rule in before.rules if rule.id == new.id and rule != new):
                print_message(f"replacing {_describe_rule(replaced)}")
            new = msgspec.structs.replace(before, rules=tuple(rules.values()))
        _send_lifecycle_request(client, "PUT", bucket, new, revision=revision).body()
    if as_json:
        print_json({"bucket": bucket, "rules": len(new.rules)})
    else:
        click.echo(
            "\n".join(
                [
                    f"{escape_for_terminal(bucket)} has {_count_with_noun(len(new.rules), 'rule')}:",
                    *map(_describe_rule, new.rules),
                ]
            )
        )


def _has_past_expiry_date(rule: Rule) -> bool:
    date_ms = parse_iso_ms((rule.expiration or Expiration()).date or "")
    return rule.status == "Enabled" and date_ms is not None and date_ms <= time.time() * 1000


@lifecycle.command("list")
@_bucket_argument
@uses_object_port
def show(bucket: str, cluster: SelectedCluster, as_json: bool) -> None:
    """Print the lifecycle rules of BUCKET, and the result of their latest scan. `trilith lifecycle set` accepts the
    output of --json."""
    found = _fetch_lifecycle(cluster.client(), bucket)
    if as_json:
        print_json(found)
        return
    scan = found.scan
    click.echo("\n".join(map(_describe_rule, found.config.rules)))
    skipped = f", {scan.skipped:,} locked or changed meanwhile" if scan.skipped else ""
    moved = f", {scan.moved:,} moved" if scan.moved else ""
    state = "last scan" if scan.complete else "scan in progress"
    counts = f"{scan.examined:,} examined, {scan.expired:,} expired{moved}{skipped}"
    click.echo(f"{state}, begun {scan.began[:19]}Z: {counts}")


@lifecycle.command("remove")
@_bucket_argument
@click.option(
    "--rule",
    "rule_id",
    metavar="NAME",
    type=TEXT,
    help="Remove only the rule with this name.",
)
@uses_object_port
def remove(bucket: str, rule_id: str | None, cluster: SelectedCluster, as_json: bool) -> None:
    """Remove all rules of BUCKET, or one of them."""
    with cluster.client() as client:
        left, revision = None, None
        if rule_id is not None:
            current = _fetch_lifecycle(client, bucket)
            rules = tuple(rule for rule in current.config.rules if rule.id != rule_id)
            if len(rules) == len(current.config.rules):
                raise Refused("NoSuchRule", f"{bucket} has no rule {rule_id!r}", detail={"status": "404"})
            left, revision = msgspec.structs.replace(current.config, rules=rules) if rules else None, current.revision
        _send_lifecycle_request(client, "DELETE" if left is None else "PUT", bucket, left, revision=revision).body()
    what = "the lifecycle rules" if rule_id is None else f"the rule {escape_for_terminal(rule_id)}"
    print_json({"bucket": bucket, "removed": True}) if as_json else click.echo(
        f"removed {what} of {escape_for_terminal(bucket)}"
    )


@lifecycle.command()
@_bucket_argument
@_rule_options
@click.option(
    "--in-days",
    type=click.IntRange(0, 999_999),
    default=0,
    metavar="DAYS",
    help="Evaluate the rules as of this many days from now.",
)
@click.option("--summary", is_flag=True, help="Print only the totals.")
@uses_object_port
def plan(bucket: str, in_days: int, summary: bool, cluster: SelectedCluster, as_json: bool, **given: Any) -> None:
    """List what a rule, or the rules in FILE, would delete or move today. Changes nothing.

    Without a rule or FILE, the current rules of BUCKET are used.
    """
    new = _rules_from_arguments(**given)
    counts, size, examined, locked, listed = Counter[Action](), 0, 0, 0, list[Planned]()
    moved, moved_bytes = Counter[str](), Counter[str]()
    with cluster.client() as client:
        rules = Configuration((new,)) if isinstance(new, Rule) else new or _fetch_lifecycle(client, bucket).config
        for page in _fetch_plan_pages(client, bucket, rules, in_days):
            examined, locked = examined + page.examined, locked + page.locked
            for due in page.due:
                if due.to is None:
                    counts[due.action] += 1
                    size += due.size
                else:
                    moved[due.to] += 1
                    moved_bytes[due.to] += due.size
            for due in () if summary else page.due:
                listed.append(due) if as_json else click.echo(_format_planned_action(due))
    if as_json:
        totals = {
            "examined": examined,
            "counts": {name: counts[name] for name in _ACTION_NOUNS},
            "bytes": size,
            "locked": locked,
            "moves": {to: {"versions": count, "bytes": moved_bytes[to]} for to, count in moved.items()},
        }
        print_json({"bucket": bucket, **totals} | ({} if summary else {"due": listed}))
        return
    what = ", ".join(_count_with_noun(counts[action], noun) for action, noun in _ACTION_NOUNS.items() if counts[action])
    what = f"{what} ({human_bytes(size)})" if what else "nothing"
    for to, count in moved.items():
        click.echo(f"would move {_count_with_noun(count, 'version')} ({human_bytes(moved_bytes[to])}) to {to}")
    click.echo(f"would delete {what}; {examined:,} examined{f', {locked:,} kept by object lock' if locked else ''}")


def _fetch_plan_pages(client: HttpClient, bucket: str, rules: Configuration, days: int) -> Iterator[PlanPage]:
    query = {"days": str(days)}
    while True:
        page = msgspec.json.decode(
            _send_lifecycle_request(client, "POST", bucket, rules, query=query).body(), type=PlanPage
        )
        yield page
        if page.next_cursor is None:
            return
        query["cursor"] = page.next_cursor


# ---- requests


def _fetch_lifecycle(client: HttpClient, bucket: str) -> BucketLifecycle:
    return msgspec.json.decode(client.call("GET", f"{bucket_path(bucket)}/lifecycle").body(), type=BucketLifecycle)


def _fetch_lifecycle_or_none(client: HttpClient, bucket: str) -> BucketLifecycle | None:
    with suppress_refused("NoSuchRule"):
        return _fetch_lifecycle(client, bucket)
    return None


def _send_lifecycle_request(
    client: HttpClient,
    method: str,
    bucket: str,
    rules: Configuration | None,
    *,
    revision: int | None = None,
    query: dict[str, str] | None = None,
) -> Response:
    """Send a lifecycle request: PUT sets the rules, DELETE removes them, and POST plans them. With `revision`, a
    concurrent change is refused instead of being overwritten."""
    body = b"" if rules is None else rules
    path = f"{bucket_path(bucket)}/lifecycle{'/plan' if method == 'POST' else ''}"
    headers = {} if revision is None else {"If-Match": str(revision)}
    return client.send_json(method, path, body, query, headers)


# ---- rules from the command line


def _rules_from_arguments(file: str | None, **options: Any) -> Configuration | Rule | None:
    """Return the configuration in FILE, or the single rule that the options define, or None if neither was given."""
    has_options = any(value is not None and value is not False and value != () for value in options.values())
    if file is None:
        return _rule_from_options(**options) if has_options else None
    if has_options:
        raise click.UsageError("give either a FILE or the options of one rule, not both")
    return parse_lifecycle_file(read_json_or_xml_file(file, "lifecycle rules"))


def parse_lifecycle_file(raw: bytes) -> Configuration:
    """Parse a lifecycle configuration in JSON or XML. Raises Refused if it is malformed."""
    if (document := raw.lstrip()).startswith(b"<"):
        return parse_configuration(xml.parse(document, ROOT))
    return parse_json(raw)


def _rule_from_options(
    *,
    expire_days: int | None,
    expire_date: datetime | None,
    noncurrent_days: int | None,
    keep_versions: int | None,
    expire_markers: bool,
    abort_uploads_days: int | None,
    move_days: int | None,
    move_noncurrent_days: int | None,
    to: str | None,
    prefix: str | None,
    is_partial: bool,
    tags: tuple[str, ...],
    larger_than: int | None,
    smaller_than: int | None,
    rule_id: str | None,
) -> Rule:
    if bool(expire_days) + bool(expire_date) + expire_markers > 1:
        raise click.UsageError(
            "give only one of --expire-days, --expire-date and --expire-markers; "
            "--expire-days also removes expired delete markers"
        )
    if (to is None) != (move_days is None and move_noncurrent_days is None):
        raise click.UsageError("--to CLASS must be used together with --move-days or --move-noncurrent-days")
    if prefix == "":  # an empty --prefix probably comes from an unset shell variable
        raise click.UsageError("--prefix is empty; leave it out if the rule is meant for all objects")
    if wrong := [tag for tag in tags if "=" not in tag]:
        raise click.UsageError(f"{wrong[0]!r} is not KEY=VALUE")
    prefix = prefix and KeySelection(prefix, is_partial).rule_prefix()
    scope = And(prefix, tuple(Tag(*tag.split("=", 1)) for tag in sorted(tags)), larger_than, smaller_than)
    date = None if expire_date is None else f"{expire_date.date().isoformat()}T00:00:00.000Z"
    expiration = Expiration(date, expire_days, expire_markers or None)
    noncurrent = NoncurrentExpiration(noncurrent_days, keep_versions)
    if (expiration, noncurrent, abort_uploads_days, to) == (Expiration(), NoncurrentExpiration(), None, None):
        raise click.UsageError("the rule needs an action, such as --expire-days 30 or --keep-versions 3")
    single = Filter(scope.prefix, next(iter(scope.tags), None), larger_than, smaller_than)
    return Rule(
        id=rule_id or _default_rule_name(scope, to),
        filter=Filter(and_=scope) if len(list(_describe_rule_conditions(scope))) > 1 else single,
        status="Enabled",
        expiration=None if expiration == Expiration() else expiration,
        noncurrent_version_expiration=None if noncurrent == NoncurrentExpiration() else noncurrent,
        abort_incomplete_multipart_upload=None if abort_uploads_days is None else AbortUploads(abort_uploads_days),
        transitions=() if to is None or move_days is None else (Transition(days=move_days, storage_class=to),),
        noncurrent_version_transitions=(
            ()
            if to is None or move_noncurrent_days is None
            else (NoncurrentTransition(noncurrent_days=move_noncurrent_days, storage_class=to),)
        ),
    )


# ---- formatting


def _default_rule_name(scope: And, to: str | None = None) -> str:
    """Build the default name of a rule from its conditions. The name includes the target storage class, so that a
    transition rule does not replace an expiration rule."""
    return (" ".join(_describe_rule_conditions(scope)) or "all") + (f" to {to}" if to else "")


def _describe_rule_conditions(scope: And) -> Iterator[str]:
    if scope.prefix:
        yield f"{scope.prefix}*"
    yield from (f"{tag.key}={tag.value}" for tag in scope.tags)
    if scope.object_size_greater_than is not None:
        yield f">{scope.object_size_greater_than}B"
    if scope.object_size_less_than is not None:
        yield f"<{scope.object_size_less_than}B"


def _describe_rule_actions(rule: Rule) -> Iterator[str]:
    expiration, noncurrent = rule.expiration or Expiration(), rule.noncurrent_version_expiration
    for move in rule.transitions:
        when = f"from {move.date[:10]} on" if move.date else f"after {_count_with_noun(move.days or 0, 'day')}"
        yield f"move objects to {move.storage_class} {when}"
    for old in rule.noncurrent_version_transitions:
        but = f" but the newest {old.newer_noncurrent_versions}" if old.newer_noncurrent_versions else ""
        yield f"move old versions to {old.storage_class} after {_count_with_noun(old.noncurrent_days, 'day')}{but}"
    if expiration.days:
        yield f"delete objects after {_count_with_noun(expiration.days, 'day')}"
    if expiration.date:
        yield f"delete objects from {expiration.date[:10]} on"
    if noncurrent is not None:
        days, kept = noncurrent.noncurrent_days, noncurrent.newer_noncurrent_versions
        after = f" after {_count_with_noun(days, 'day')}" if days else ""
        yield f"remove old versions{after}{f' but the newest {kept}' if kept else ''}"
    if expiration.expired_object_delete_marker:
        yield "remove delete markers that hide nothing"
    if (uploads := rule.abort_incomplete_multipart_upload) is not None:
        yield f"abort uploads after {_count_with_noun(uploads.days_after_initiation, 'day')}"


def _describe_rule(rule: Rule) -> str:
    scope = _default_rule_name(rule.scope)
    is_named = rule.id not in (_default_rule_name(rule.scope, to) for to in (None, *rule.transition_classes))
    notes = itertools.compress((f"for {scope}", "disabled"), (is_named, rule.status == "Disabled"))
    return escape_for_terminal(
        f"{rule.id}{''.join(f' ({remark})' for remark in notes)}: "
        f"{'; '.join(_describe_rule_actions(rule)) or 'nothing'}"
    )


def _format_planned_action(due: Planned) -> str:
    name = due.key if due.action == "current" else f"{due.key}  {due.id}"
    move = "" if due.to is None else f"  -> {due.to}"
    return escape_for_terminal(
        f"{_ACTION_NOUNS[due.action]:13} {human_bytes(due.size):>10}  {name}{move}  ({due.rule})"
    )


def _count_with_noun(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"
