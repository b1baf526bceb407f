"""Changes single settings in `cluster.toml`. The lines of all other settings, and their comments, stay as they are.

A setting's key is `SECTION.NAME`, or one of `copies`, `coded` and `oidc`. The value of `oidc` is the list of its
sections. The value None removes a setting, so that it has its default.
"""

import json
import re
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from cluster.config import FILE_NAME, Config, checked, dump, load
from cluster.disk import write_file
from cluster.errors import Refused
from cluster.limits import RENAMED
from cluster.local.public import CERTIFICATE, KEY
from cluster.local.sections import LOCK_FILE, locked_for_change
from cluster.text import decode_text

SHARED = ("copies", "coded", "s3", "oidc", "audit", "metrics", "limits", "timings")
"""The keys and sections that are the same on all hosts."""

_HEADER = re.compile(r"^(?=[ \t]*\[\[?[ \t]*[a-z])", re.MULTILINE)


def setting_keys(config: Config) -> list[str]:
    """The keys of all shared settings."""
    keys: list[str] = []
    for name in SHARED:
        value = getattr(config, name)
        keys += [f"{name}.{one}" for one in value.__struct_fields__] if isinstance(value, msgspec.Struct) else [name]
    return keys


def setting_value(config: Config, key: str) -> Any:
    """The value of a setting, in the types of JSON."""
    value: Any = config
    for name in key.split("."):
        value = getattr(value, name)
    return msgspec.to_builtins(value)


def read_sections(text: bytes, file: Path) -> dict[str, Any]:
    """The shared settings in the text of a file. Raises Refused (BadConfig)."""
    try:
        found = tomllib.loads(decode_text(text))
    except (tomllib.TOMLDecodeError, UnicodeDecodeError) as error:
        raise Refused("BadConfig", f"{file} is not TOML: {error}") from error
    for name in found:
        if name not in SHARED:
            raise Refused("BadConfig", f"{file} has {name!r}; shared settings are: {', '.join(SHARED)}")
    return found


def change_settings(config: Config, values: Mapping[str, Any], *, write: bool) -> Config:
    """The configuration of the file with these values. `write` stores it.

    Raises Refused (BadConfig) and changes nothing if a value is not valid. Raises Unavailable (ConfigInUse).
    """
    file = Path(config.base, FILE_NAME).resolve()  # replace the target of a symbolic link, not the link
    if not write:
        return _changed(config, file, values)[1]
    with locked_for_change(file.with_name(LOCK_FILE)):
        text, wanted = _changed(config, file, values)
        _write(file, text)
    return wanted


def use_certificate(config: Config) -> Config:
    """Point each API process that has a certificate of its own to `tls/public.pem`. Raises as `change_settings`."""
    file = Path(config.base, FILE_NAME).resolve()
    with locked_for_change(file.with_name(LOCK_FILE)):
        text = decode_text(file.read_bytes())
        for key, name in (("tls_cert", CERTIFICATE), ("tls_key", KEY)):
            line = f"{key} = {toml_value(f'{config.identity.tls}/{name}')}".replace("\\", r"\\")
            text = re.sub(rf"""(?m)^[ \t]*{key}[ \t]*=[ \t]*("[^"\n]+"|'[^'\n]+')""", line, text)
        _write(file, text)
    return load(Path(config.base, FILE_NAME))


def toml_value(value: Any) -> str:
    """A value as TOML."""
    if isinstance(value, dict):
        return "{" + ", ".join(f"{name} = {toml_value(one)}" for name, one in value.items()) + "}"
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(toml_value, value))}]"
    if isinstance(value, float):
        return repr(value)
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")


def _write(file: Path, text: str) -> None:
    if text != decode_text(file.read_bytes()):
        write_file(file, text.encode(), file.stat().st_mode & 0o777)


def _changed(config: Config, file: Path, values: Mapping[str, Any]) -> tuple[str, Config]:
    text, known = decode_text(file.read_bytes()), setting_keys(config)
    raw = tomllib.loads(text)
    for key, value in values.items():
        if key not in known:
            raise Refused("BadConfig", f"this release has no shared setting {key!r}")
        section, _, name = key.rpartition(".")
        table = raw.setdefault(section, {}) if section else raw
        for spelling in (name, *(old for old, new in RENAMED.get(section, {}).items() if new == name)):
            table.pop(spelling, None)
        if value is not None:
            table[name] = value
        text = _with_issuers(text, value or []) if key == "oidc" else _with_line(text, section, name, value)
    wanted = checked(raw | {"base": config.base}, file)
    try:
        is_right = checked(tomllib.loads(text) | {"base": config.base}, file) == wanted
    except (tomllib.TOMLDecodeError, Refused):  # a value of several lines, for example
        is_right = False
    return text if is_right else dump(wanted), wanted


def _with_line(text: str, section: str, name: str, value: Any) -> str:
    parts = _HEADER.split(text)
    at = next((at for at, part in enumerate(parts) if part.lstrip().startswith(f"[{section}]")), None) if section else 0
    line = "" if value is None else f"{name} = {toml_value(value)}\n"
    if at is None:
        return f"{text.rstrip()}\n\n[{section}]\n{line}" if line else text
    parts[at], count = re.subn(rf"(?m)^[ \t]*{name}[ \t]*=.*\n?", lambda _: line, parts[at])
    if line and not count:
        parts[at] = f"{parts[at].rstrip()}\n{line}\n"
    return "".join(parts)


def _with_issuers(text: str, issuers: Any) -> str:
    kept = "".join(part for part in _HEADER.split(text) if not part.lstrip().startswith("[[oidc]]"))
    for issuer in issuers if isinstance(issuers, list) else ():
        lines = (
            [f"{name} = {toml_value(value)}\n" for name, value in issuer.items()] if isinstance(issuer, dict) else []
        )
        kept = f"{kept.rstrip()}\n\n[[oidc]]\n{''.join(lines)}"
    return kept
