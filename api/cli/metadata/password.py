"""`trilith backup password`, and the options with which a command gets the secret of a backup."""

import os
import sys
from collections.abc import Callable
from functools import wraps
from pathlib import Path
from typing import Any

import click

from api.cli.options import dir_option, load_cluster_config
from api.cli.output import print_message
from api.client.progress import escape_for_terminal
from api.host.backup.passwords import PASSWORD_VARIABLE, BackupSecrets
from api.host.backup.upkeep import store_keys_in_all_backups
from api.host.sharing import ChangePublisher
from api.steward.backup_password import NEEDS_KEY_FILE, BackupPassword, check_new_password, encode_password_file
from api.steward.host_sync.items import encode_contents
from cluster.config import Config
from cluster.disk import is_read_only
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.exit_codes import CommandExit
from cluster.host_files import BACKUP_PASSWORD
from cluster.input_files import read_nonempty_file, read_secret
from cluster.local.supervisor import wait_until_host_files_saved
from cluster.log import log_only_errors

LACKS_PASSWORD = (
    f"the backup is saved, but {NEEDS_KEY_FILE}. A root password that is generated or easy to guess does not count "
    "as one. `trilith backup password` sets one"
)


def _read_password(_context: click.Context, _option: click.Parameter, file: str | None) -> str:
    # Options are parsed before the command drops root privileges, so it can read a file that only root can.
    return read_nonempty_file(read_secret, file, "password") if file else os.environ.get(PASSWORD_VARIABLE, "").strip()


def password_option[F: Callable[..., Any]](meaning: str = "The backup password, or root password") -> Callable[[F], F]:
    """The option --password-file, whose value is the password itself."""
    return click.option(
        "--password-file",
        "password",
        metavar="FILE",
        callback=_read_password,
        help=f"{meaning}, in a file or - for standard input (default: {PASSWORD_VARIABLE}).",
    )


def secret_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add --password-file and --cluster-key-file, which the command gets as the argument `secrets`."""

    @password_option()
    @click.option(
        "--cluster-key-file",
        type=click.Path(path_type=Path, dir_okay=False),
        help="A copy of the backed-up cluster's cluster.key, which opens the backup in place of the password.",
    )
    @wraps(command)
    def with_secrets(cluster_key_file: Path | None, password: str, **others: Any) -> None:
        command(secrets=BackupSecrets(cluster_key_file, password), **others)

    return with_secrets


@click.command("password", short_help="Set or change the password that opens the backups.")
@password_option("The new password")
@dir_option()
def set_password(password: str, directory: str | None) -> None:
    """Set the password with which backups store the cluster key. A restore needs only the backup and this password.

    The new password also opens the earlier runs of each full backup, and earlier passwords no longer do. A metadata
    backup file keeps the password with which it was saved.

    Exit code 8: the password is set, but a backup could not be reached, and gets it with its next run.
    """
    log_only_errors()
    config = load_cluster_config(directory)
    if not (password := password or _ask_for_new_password()):
        raise Refused("BadSecret", f"give the password with --password-file or {PASSWORD_VARIABLE}")
    _publish_password(config, password)
    try:
        failures = store_keys_in_all_backups(config, revokes=True)
    except Unavailable as error:
        failures = {"the existing backups": f"they get the password once the cluster runs: {error.message}"}
    for name, failure in failures.items():
        print_message(escape_for_terminal(f"{name}: {failure}"))
    if failures:
        sys.exit(CommandExit.INCOMPLETE)


def adopt_given_password(config: Config, password: str) -> tuple[str, str]:
    """Before a backup, make `password` the backup password unless the cluster has one.

    If the cluster has no password at all, a user at a terminal is asked for one. Returns the password for the backup,
    and a problem to report afterwards, each of which may be empty. A backup is never refused for its password, because
    it is better than none.
    """
    current = None
    try:
        current = BackupPassword.of_cluster(config)
    except Refused as error:  # the given password replaces a file that cannot be read
        print_message(escape_for_terminal(error.message))
    if current is None and not password and sys.stdin.isatty():
        print_message("A restore needs the backup and a password that you choose. Keep it outside this machine.")
        password = _ask_for_new_password()
    if not password or (current and current.matches(password)):
        return password, ""
    if current and current.source == "backup":
        return password, "the backup is saved, but not with the given password; `trilith backup password` sets that"
    try:
        _publish_password(config, password)
    except (TrilithError, OSError) as error:
        if isinstance(error, Refused) and error.code == "BadSecret":
            return "", f"the backup is saved, but not with the given password: {error.message}"
        print_message(escape_for_terminal(f"only this backup gets the password, which cannot be stored: {error}"))
    return password, ""


def _ask_for_new_password() -> str:
    while sys.stdin.isatty():
        try:
            password = str(click.prompt("New backup password", hide_input=True, confirmation_prompt=True, err=True))
            check_new_password(password)
        except click.Abort:
            raise KeyboardInterrupt from None
        except UnicodeDecodeError:
            print_message(f"the terminal did not send this password as {sys.stdin.encoding}")
        except Refused as error:
            print_message(error.message)
        else:
            return password
    return ""


def _publish_password(config: Config, password: str) -> None:
    content = encode_contents([encode_password_file(password)])
    if is_read_only(Path(config.home)):
        raise Unavailable("NotStored", f"{config.home} is read-only")
    (sharing := ChangePublisher(config)).publish({BACKUP_PASSWORD: content})
    wait_until_host_files_saved(Path(config.base))
    print_message("the backup password is set")
    sharing.report_late_hosts()
