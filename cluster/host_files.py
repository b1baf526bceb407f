"""The list of the small files in a host's cluster folder: configuration, keys and state records.

`trilith server` copies each of these files to all its folders (`api.host.folders`), and the temporary work folder from
which a host may run contains all of them. A new file needs one row in `HOST_FILES`. Files in `tls` without a row are
copied too, and count as required.
"""

import os
from typing import NamedTuple

COPY_FILE = "cluster.copy"
"""The file that holds a backup copy of the host's configuration, keys and state records, in each folder of a server."""
BACKUP_FOLDER = "trilith-backup"
"""The subfolder of a backup destination that holds all backup files. Nothing outside it is touched."""
MINIO_CONFIG_FILE = "minio-config.json"
"""The file that stores the settings made with `mc admin config` (`api.operator.minio.config.stored`)."""
BACKUP_PASSWORD_FILE = "backup-password.json"  # noqa: S105 - the name of a file
"""The file with the public key that is derived from the backup password (`api.steward.backup_password`)."""
GIVEN_FILE = "credentials.given"
"""The file with a hash of a root secret that the owner gave, if that secret looks like a generated one."""
RETIRED_FILE = "credentials.retired"
"""The file with a hash of each root secret that `trilith key rotate-root` has replaced.

It prevents an outdated environment variable from reinstating an old secret.
"""
APPLIED_SETTINGS_FILE = "settings.applied.toml"
APPLIED_VARIABLES_FILE = "variables.applied"
"""The file that lists the settings taken from MinIO's environment variables.

Every release writes it for `trilith server` and never otherwise, so it also identifies a server's folder.
"""
VARIABLE_EFFECTS_FILE = "variables.effects"
"""The file that records what else those variables have set up (`api.migration.minio.server.effects`)."""
FIRST_LAYOUT_FILE = "layout.first"
"""The file that records whether `trilith server` created the cluster (`cluster.local.first_layout`)."""

LAYOUT_FILE = "layout.json"
"""The file that records a server's number of drives, and any addition or removal of a drive in progress
(`cluster.local.server_layout`)."""
CHANGES_FILE = "changes.json"
"""The file that records when each change of a server's drives began (`api.host.folders.change_times`)."""

CHOICES_FILE = "choices.json"
"""The file that records what a server's owner has asked of its layout (`cluster.planner.model.Choices`)."""

STANDBY_FILE = "standby.secret"
"""The file that marks a server as a standby (`cluster.local.standby`)."""

LOST_CHANGES_FILE = "lost-changes.json"
"""The file with the changes of access rules that a forced promotion has lost (`cluster.local.lost_changes`)."""

COPIED_FILE = "copied"
"""The file that marks a server as a copy (`cluster.local.copied`)."""

ROOT_KEY, CLUSTER_KEY, CERTIFICATE = "root key", "cluster key", "certificate"
CA_KEY, MINIO_CONFIG = "key of the CA", "settings of mc admin config"
BACKUP_PASSWORD = "backup password"  # noqa: S105 - the name of a shared item


class HostFile(NamedTuple):
    """A small file in a host's cluster folder. `name` is its default path; `Config.host_file` returns the real path."""

    name: str
    is_needed: bool = False
    """Whether the file must exist. No command deletes such a file, so if it is missing, a server restores it from the
    backup copy."""
    in_setup: bool = False
    """Whether mirrors and backups include the file, so that a recovery restores it (`cluster.local.setup`)."""
    is_set_aside: bool = False
    """Whether a recovery moves the file aside, because the recovered cluster must not use it."""
    is_wrapped: bool = False
    """Whether a master key wraps the whole file (`cluster.master_key`)."""
    shared_as: str = ""
    """The name of the shared item (a group of files that hosts synchronize together) that contains this file
    (`api.steward.host_sync.items`).

    The files of one item are written in the order of `HOST_FILES`.
    """


HOST_FILES = (
    HostFile("cluster.key", is_needed=True, is_set_aside=True, is_wrapped=True, shared_as=CLUSTER_KEY),
    HostFile("credentials.json.accepted", is_set_aside=True, is_wrapped=True, shared_as=ROOT_KEY),
    HostFile("credentials.json", is_needed=True, in_setup=True, is_set_aside=True, is_wrapped=True, shared_as=ROOT_KEY),
    HostFile(RETIRED_FILE, in_setup=True),
    HostFile(GIVEN_FILE),
    HostFile("tls/ca.key", shared_as=CA_KEY),
    HostFile("tls/public-ca.key", in_setup=True, shared_as=CERTIFICATE),
    HostFile("tls/public-ca.pem", in_setup=True, shared_as=CERTIFICATE),
    HostFile("tls/public.key", in_setup=True, shared_as=CERTIFICATE),
    HostFile("tls/public.pem", in_setup=True, shared_as=CERTIFICATE),
    HostFile(MINIO_CONFIG_FILE, in_setup=True, is_wrapped=True, shared_as=MINIO_CONFIG),
    HostFile(BACKUP_PASSWORD_FILE, is_needed=True, in_setup=True, shared_as=BACKUP_PASSWORD),
    HostFile("metrics.token"),
    HostFile("recipient.secret", is_needed=True, is_set_aside=True, is_wrapped=True),
    HostFile("shared.json", is_set_aside=True, is_wrapped=True),
    HostFile("members.json", is_set_aside=True),
    HostFile("address.json"),
    HostFile("restored.json", is_needed=True, is_set_aside=True),
    HostFile("restoring"),
    HostFile(COPIED_FILE, is_set_aside=True),
    HostFile(STANDBY_FILE, is_needed=True),
    HostFile(LOST_CHANGES_FILE, is_needed=True),
    HostFile("joining.json", is_wrapped=True),
    HostFile(APPLIED_VARIABLES_FILE, is_needed=True),
    HostFile(VARIABLE_EFFECTS_FILE, is_wrapped=True),
    HostFile(FIRST_LAYOUT_FILE, in_setup=True),
    HostFile(LAYOUT_FILE, is_needed=True),
    HostFile(CHANGES_FILE, is_set_aside=True),
    HostFile(CHOICES_FILE, is_needed=True, in_setup=True),
    HostFile(APPLIED_SETTINGS_FILE, is_wrapped=True),
    # A recovery moves `cluster.toml` aside after all other files, because this file marks the folder as a cluster.
    HostFile("cluster.toml", is_needed=True, is_set_aside=True),
)

TOP_LEVEL_FILES = tuple(one.name for one in HOST_FILES if "/" not in one.name)
"""The names of the host files that are not in the `tls` folder."""

WRAPPED_FILES = tuple(one.name for one in HOST_FILES if one.is_wrapped)


def is_server_folder(folder: str | os.PathLike[str]) -> bool:
    """Return whether a cluster folder or work folder has the layout of `trilith server`, even if `trilith up` runs
    it."""
    return any(os.path.exists(os.path.join(folder, name)) for name in (APPLIED_VARIABLES_FILE, COPY_FILE))
