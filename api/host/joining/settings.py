"""Copies the settings that all hosts share from a file into a host's `cluster.toml`, for `trilith autojoin --settings`.

Each section in the file replaces that section of `cluster.toml`. The folder keeps a copy of the file, so that a section
which was removed from the file returns to its defaults. The keys that enable HTTPS come from `--public-url` and
`trilith certificate`, so the file overrides them only if it contains them.
"""

from pathlib import Path

from cluster.config import FILE_NAME, change_secret_settings, parse_toml
from cluster.errors import Unavailable
from cluster.host_files import APPLIED_SETTINGS_FILE
from cluster.local.sections import Document, edit_config
from cluster.local.settings import HTTPS_KEYS, parse_shared_settings
from cluster.master_key import read_secret_file, unwrap_value_if_possible, write_secret_file


def apply_settings(folder: Path, file: Path) -> None:
    """Apply a settings file to the cluster.toml in `folder`.

    If nothing changes, nothing is written, so the host also starts on a full or read-only drive. Raises Refused
    (BadConfig), and changes nothing, if the file is not valid. Raises Unavailable (ConfigInUse, NotStored) if the
    change cannot be written. The host then does not start, because the change might revoke a permission.
    """
    text, applied = file.read_bytes(), folder / APPLIED_SETTINGS_FILE
    wanted = parse_shared_settings(text, file)
    previous = parse_shared_settings(read_secret_file(applied), applied) if applied.exists() else {}

    def change(document: Document) -> None:
        s3 = document.get("s3", {})
        kept = {key: s3[key] for key in HTTPS_KEYS if key in s3 and key not in previous.get("s3", ())}
        for name in previous:
            document.pop(name, None)
        document.update(wanted)
        if kept and isinstance(section := document.get("s3", {}), dict):
            document["s3"] = kept | section

    current = parse_toml((folder / FILE_NAME).read_bytes(), folder / FILE_NAME)
    change_secret_settings(current, unwrap_value_if_possible)
    change(changed := dict(current))
    if (changed, wanted) != (current, previous):
        try:
            edit_config(str(folder), change, source=file)
            write_secret_file(applied, text)
        except OSError as error:
            advice = (
                "Free some space on that drive, or go back to the previous settings, with which this host can start"
            )
            message = f"the settings in {file} cannot be stored in {folder}: {error.strerror}. {advice}"
            raise Unavailable("NotStored", message) from error
