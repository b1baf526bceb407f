"""Finds typed values that are valid, but that a person has probably meant otherwise. Pure.

Each function returns a warning that says how the value is read, or the empty string if the value looks intended.
"""

import re

from cluster.text import parse_size

_PLACEHOLDER = r"\$\{\w+(:?[-?][^}]*)?\}|\$\([A-Za-z][\w ./-]*\)|\{\{ ?[\w.].*\}\}|\A(\$[A-Z][A-Z0-9_]*|%[A-Z_]+%)\Z"


def has_placeholder(text: str) -> bool:
    """Whether a text has a variable of a shell, of a compose file or of a template. `${account}` does not count."""
    return bool(re.search(_PLACEHOLDER, text.replace("${account}", "")))


def size_warning(text: str) -> str:
    if not (size := parse_size(text)):
        return ""
    if re.search(r"[KMGT]i?b\Z", text):
        return f"{text} is {size:,} bytes, not bits"
    if re.search(r"(?i)[kmgt]b\Z", text):
        return f"{text} is {size:,} bytes, because all units are powers of 1024"
    return ""


def suffix_warning(suffix: str) -> str:
    return f"* is no wildcard here, so {suffix!r} selects only keys that contain a star" if "*" in suffix else ""


def prefix_warning(prefix: str, bucket: str = "") -> str:
    for start in ("/", "./", "s3://", f"{bucket}/"):
        if prefix.startswith(start):
            return f"{prefix!r} selects only keys that themselves begin with {start!r}"
    return suffix_warning(prefix)


def rights_warning(place: str) -> str:
    """Warn if permissions on `BUCKET[/PREFIX]` would cover other keys than the user seems to mean."""
    prefix = place.partition("/")[2]
    wider = f"the rights on {place!r} also cover {place + '2/'!r}; end a folder with a slash"
    return prefix_warning(prefix) or (wider if prefix[-1:].isalnum() else "")


def target_warning(key: str) -> str:
    """Warn if a key that a command writes starts with a slash, which often comes from an empty shell variable."""
    return f"{key!r} begins with a slash, so with s3.like_minio no S3 client can read it" if key[:1] == "/" else ""
