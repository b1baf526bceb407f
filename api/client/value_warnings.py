"""Warns about user input that is valid but was probably meant differently. Does no I/O.

Each function returns a warning that explains how the value is interpreted, or the empty string if the value looks
intended.
"""

import re

from cluster.text import parse_size

_PLACEHOLDER = r"\$\{\w+(:?[-?][^}]*)?\}|\$\([A-Za-z][\w ./-]*\)|\{\{ ?[\w.].*\}\}|\A(\$[A-Z][A-Z0-9_]*|%[A-Z_]+%)\Z"


def has_unexpanded_variable(text: str) -> bool:
    """Return whether text contains an unexpanded shell, Docker Compose or template variable. `${account}` does not
    count."""
    return bool(re.search(_PLACEHOLDER, text.replace("${account}", "")))


def size_unit_warning(text: str) -> str:
    if not (size := parse_size(text)):
        return ""
    if re.search(r"[KMGT]i?b\Z", text):
        return f"{text} is {size:,} bytes, not bits"
    if re.search(r"(?i)[kmgt]b\Z", text):
        return f"{text} is {size:,} bytes, because all units are powers of 1024"
    return ""


def suffix_warning(suffix: str) -> str:
    return f"* is not a wildcard here, so {suffix!r} selects only keys that contain a star" if "*" in suffix else ""


def prefix_warning(prefix: str, bucket: str = "") -> str:
    for start in ("/", "./", "s3://", f"{bucket}/"):
        if prefix.startswith(start):
            return f"{prefix!r} selects only keys that literally begin with {start!r}"
    return suffix_warning(prefix)


def leading_slash_warning(key: str) -> str:
    """Return a warning if a key to be written starts with a slash, which often comes from an empty shell variable."""
    return f"{key!r} begins with a slash, which is part of the key" if key[:1] == "/" else ""
