"""`trilith settings`: shows and changes the settings of `cluster.toml` that all hosts share."""

import difflib
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import click
import msgspec

from api.cli.grammar import CommandGroup
from api.cli.options import dir_option, json_option, load_cluster_config, warn
from api.cli.output import print_json, print_message
from api.client.value_warnings import has_unexpanded_variable, size_unit_warning
from api.host.owner import make_folder_writable_for_cluster
from api.host.restarts import RestartWaiter
from api.host.sharing import ChangePublisher
from api.steward.host_sync.items import SETTING_PREFIX
from cluster.config import Config, toml_value
from cluster.errors import Refused
from cluster.limits import RENAMED_SETTINGS
from cluster.local.common_settings import COMMON_SETTINGS
from cluster.local.redacted_settings import redact_settings
from cluster.local.server_layout import record_changed_default
from cluster.local.settings import (
    change_settings,
    changes_needing_host_restart,
    parse_setting_value,
    parse_shared_settings,
    refuse_ambiguous_durations,
    setting_keys,
)

_LISTED_KEYS_MAX = 3

_no_wait_option = click.option("--no-wait", is_flag=True, help="Do not wait until the processes use the change.")


@click.group(cls=CommandGroup)
def settings() -> None:
    """Change settings of cluster.toml on all hosts, such as s3.region."""


@settings.command("list")
@click.option("--all", "with_defaults", is_flag=True, help="Also list the settings that have their default value.")
@click.option("--explain", is_flag=True, help="List the common settings, each with its meaning.")
@dir_option("the cluster")
@json_option
def list_settings(with_defaults: bool, explain: bool, directory: str | None, as_json: bool) -> None:
    """List the shared settings, with this host's values. `trilith status` reports any host whose settings differ."""
    shown = redact_settings(load_cluster_config(directory), with_defaults=with_defaults or explain)
    if explain and not with_defaults:
        shown = {key: shown[key] for key in COMMON_SETTINGS}
    if as_json:
        print_json(shown)
        return
    for key, value in shown.items():
        if explain and key in COMMON_SETTINGS:
            click.echo(f"# {COMMON_SETTINGS[key].title}: {COMMON_SETTINGS[key].meaning}")
        click.echo(f"{key} is not set" if value is None else f"{key} = {toml_value(value)}")
    if not shown:
        print_message("all settings have their defaults; --all lists them")


@settings.command("set")
@click.argument("assignments", metavar="[KEY=VALUE]...", nargs=-1)
@click.option(
    "--file",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="File with sections of cluster.toml, such as [[oidc]]. Each replaces the whole section.",
)
@_no_wait_option
@dir_option("the cluster")
def set_settings(assignments: tuple[str, ...], file: Path | None, no_wait: bool, directory: str | None) -> None:
    """Change settings on all hosts, for example s3.region=eu-west-1 or s3.domains=a.example,b.example.

    The API processes restart one after another. The command waits until they all serve with the new settings.

    If a process fails to start, the others keep the old settings until you correct the value. Members and disks read
    [limits] and [timings] only at their start, so the status may ask for a restart. An edit of one host's cluster.toml
    stays local until a command changes the same setting.

    Exit code 6: the change is stored, but a host could not apply it, or the restarts have stalled for two minutes.
    """
    if not assignments and file is None:
        raise click.UsageError("give KEY=VALUE or --file; `trilith settings list --all` shows the keys")
    # Read the settings file before dropping root privileges, because the file may be readable only by root.
    sections = {} if file is None else parse_shared_settings(file.read_bytes(), file)
    config, values = load_cluster_config(directory), dict[str, Any]()
    for name, section in sections.items():
        if isinstance(section, dict):
            values |= dict.fromkeys(key for key in setting_keys(config) if key.startswith(f"{name}."))
            values |= {_validate_setting_key(config, f"{name}.{key}"): value for key, value in section.items()}
        else:
            values[_validate_setting_key(config, name)] = section
    for assignment in assignments:
        key, is_pair, text = assignment.partition("=")
        if not is_pair:
            raise click.UsageError(f"{assignment!r} is not KEY=VALUE, such as s3.region=eu-west-1")
        key = _validate_setting_key(config, key.strip())
        values[key] = parse_setting_value(config, key, text)
    refuse_ambiguous_durations(values)
    for key, value in values.items():
        warn(
            f"{key} seems to contain a variable, which is not expanded"
            if has_unexpanded_variable(str(value))
            else size_unit_warning(str(value))
        )
    _apply_settings(config, values, no_wait=no_wait)


@settings.command("remove")
@click.argument("keys", metavar="KEY...", nargs=-1, required=True)
@_no_wait_option
@dir_option("the cluster")
def remove_settings(keys: tuple[str, ...], no_wait: bool, directory: str | None) -> None:
    """Reset settings to their defaults on all hosts."""
    config = load_cluster_config(directory)
    _apply_settings(config, dict.fromkeys(_validate_setting_key(config, key) for key in keys), no_wait=no_wait)


def _validate_setting_key(config: Config, key: str) -> str:
    """Validate a setting's key, and return its current name if it was renamed. Raises Refused (BadConfig) for an
    unknown key."""
    section, _, name = key.rpartition(".")
    if name in RENAMED_SETTINGS.get(section, {}):
        return f"{section}.{RENAMED_SETTINGS[section][name]}"
    if key not in (known := setting_keys(config)):
        near = [one for one in known if one.endswith(f".{key}")] or difflib.get_close_matches(key, known, n=1)
        hint = f"did you mean {near[0]}?" if near else "`trilith settings list --all` shows the keys"
        raise Refused("BadConfig", f"there is no shared setting {key!r}; {hint}")
    return key


def _apply_settings(config: Config, values: dict[str, Any], *, no_wait: bool) -> None:
    change_settings(config, values, write=False)  # rejects an invalid value before connecting to the cluster
    sharing = ChangePublisher(config)
    wanted = change_settings(config, values, write=False)
    if wanted.insecure_sign_in_warning != config.insecure_sign_in_warning:
        warn(wanted.insecure_sign_in_warning)
    if values.get("audit.directory"):
        make_folder_writable_for_cluster(Path(config.home), Path(config.home, values["audit.directory"]))
    restarts = None if no_wait else RestartWaiter(config)
    sharing.publish({SETTING_PREFIX + key: msgspec.json.encode(value) for key, value in values.items()})
    if config.is_server:
        record_changed_default(wanted, values)
    if len(config.api) == 1 and not sharing.is_shared:
        print_message(
            "this host has only one API process, so clients get no response for a few seconds while it restarts"
        )
    if any(not key.startswith("clock.") for key in changes_needing_host_restart(config, wanted)):
        print_message(
            "members and disks apply new limits and timings only at their next start: restart one host at a time"
        )
    if wanted.clock != config.clock:
        print_message("members apply the clock setting only at their next start: restart one host at a time")
    sharing.finish(restarts)
    click.echo(f"changed {_summarize_setting_keys(values)}")


def _summarize_setting_keys(keys: Iterable[str]) -> str:
    keys = list(keys)
    return ", ".join(keys if len(keys) <= _LISTED_KEYS_MAX else dict.fromkeys(key.partition(".")[0] for key in keys))
