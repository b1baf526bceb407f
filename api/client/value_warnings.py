"""Finds typed values that are valid, but that a person has probably meant otherwise. Pure.

A doubt is a sentence that says how the value is read, or the empty string.
"""

import re

from cluster.text import parse_size

_PLACEHOLDER = r"\$\{\w+(:?[-?][^}]*)?\}|\$\([A-Za-z][\w ./-]*\)|\{\{ ?[\w.].*\}\}|\A(\$[A-Z][A-Z0-9_]*|%[A-Z_]+%)\Z"


def has_placeholder(text: str) -> bool:
    """Whether a text has a variable of a shell, of a compose file or of a template. A policy's variable is none."""
    return bool(re.search(_PLACEHOLDER, text.replace("${account}", "")))


def size_doubt(text: str) -> str:
    if not (size := parse_size(text)):
        return ""
    if re.search(r"[KMGT]i?b\Z", text):
        return f"{text} is {size:,} bytes, not bits"
    if re.search(r"(?i)[kmgt]b\Z", text):
        return f"{text} is {size:,} bytes, because all units are powers of 1024"
    return ""


def suffix_doubt(suffix: str) -> str:
    return f"* is no wildcard here, so {suffix!r} selects only keys that contain a star" if "*" in suffix else ""


def prefix_doubt(prefix: str, bucket: str = "") -> str:
    for start in ("/", "./", "s3://", f"{bucket}/"):
        if prefix.startswith(start):
            return f"{prefix!r} selects only keys that themselves begin with {start!r}"
    return suffix_doubt(prefix)


def rights_doubt(place: str) -> str:
    """For `BUCKET[/PREFIX]`, where a user gets rights."""
    prefix = place.partition("/")[2]
    wider = f"the rights on {place!r} also cover {place + '2/'!r}; end a folder with a slash"
    return prefix_doubt(prefix) or (wider if prefix[-1:].isalnum() else "")


def target_doubt(key: str) -> str:
    """For the key or the prefix to which a command writes, as in `BUCKET/$FOLDER/a` with an empty variable."""
    return f"{key!r} begins with a slash, so with s3.like_minio no S3 client can read it" if key[:1] == "/" else ""
