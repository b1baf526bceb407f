"""Guesses the content type of a file or an object from its name."""

import sys
from collections.abc import Callable
from functools import cache
lazy import mimetypes


def guess_content_type(name: str) -> str:
    """Return the content type for the extension of a file name or a key, or `application/octet-stream`."""
    kind, encoding = _content_type_guesser()(name)
    # A compressed file such as .tar.gz must not get the content type of its uncompressed form.
    return kind if kind is not None and encoding is None else "application/octet-stream"


@cache
def _content_type_guesser() -> Callable[[str], tuple[str | None, str | None]]:
    """Return the function that guesses content types from file names.

    It ignores the Windows registry, where programs store wrong types such as text/plain for `.js`.
    """
    return mimetypes.MimeTypes().guess_file_type if sys.platform == "win32" else mimetypes.guess_file_type
