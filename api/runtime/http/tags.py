"""Validates the tags of buckets and objects. Does no I/O.

Source: S3, 'Categorizing your objects using tags' and 'Tag naming and usage conventions'. Every violation raises
InvalidTag. That includes too many tags, for which S3's own error code differs between operations.
"""

import unicodedata

from cluster.errors import Refused

OBJECT_TAGS_MAX = 10
BUCKET_TAGS_MAX = 50
KEY_CHARACTERS_MAX = 128
VALUE_CHARACTERS_MAX = 256

_PUNCTUATION = frozenset("+-=._:/@")
_CATEGORIES = frozenset("LZN")
"""The Unicode categories that are allowed in tags: letters, separators (spaces) and numbers of any script."""

_RESERVED = "aws:"


def check_tags(tags: dict[str, str], tags_max: int) -> dict[str, str]:
    """Check that S3 allows the tags and that there are at most `tags_max` of them, and return them.

    Raises Refused (InvalidTag) otherwise.
    """
    if len(tags) > tags_max:
        raise Refused(
            "InvalidTag",
            f"There are {len(tags)} tags; at most {tags_max} are allowed",
            detail={"tags_max": str(tags_max)},
        )
    for key, value in tags.items():
        if not 0 < len(key) <= KEY_CHARACTERS_MAX or not _has_only_allowed_characters(key):
            raise _invalid_tag_error("key", key, f"1 to {KEY_CHARACTERS_MAX}")
        if len(value) > VALUE_CHARACTERS_MAX or not _has_only_allowed_characters(value):
            raise _invalid_tag_error("value", value, f"0 to {VALUE_CHARACTERS_MAX}")
        if key.lower().startswith(_RESERVED):
            raise Refused("InvalidTag", f"System tags cannot be added/updated by requester: {key[:80]!r}")
    return tags


def _has_only_allowed_characters(text: str) -> bool:
    return text.isalnum() or all(
        character in _PUNCTUATION or unicodedata.category(character)[0] in _CATEGORIES for character in text
    )


def _invalid_tag_error(what: str, text: str, length: str) -> Refused:
    return Refused(
        "InvalidTag",
        f"The tag {what} {text[:80]!r} ({len(text)} characters) is not allowed: it must have {length} letters, digits,"
        f" spaces and the characters + - = . _ : / @",
        detail={"TagKey" if what == "key" else "TagValue": text[:256]},
    )
