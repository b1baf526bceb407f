"""The patterns of `trilith sync --exclude`.

A pattern has the wildcards `*`, `?` and `[abc]`, and is compared with paths relative to the folder or the prefix.

* A pattern without a slash matches a name at any depth.
* A pattern with a slash matches a path, and its `*` matches slashes too, as in the AWS CLI. As in rsync and rclone, the
  path may start at any depth, unless the pattern starts with `/` or `./`.
* A pattern that ends with a slash matches only folders.
* Everything in a matching folder is excluded.
"""

import fnmatch
import re
import unicodedata
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import click


class Exclusions:
    """A set of patterns. Raises click.UsageError for a pattern that would not match what its author expects, because
    --delete would then remove the files that the pattern should protect."""

    def __init__(self, patterns: Iterable[str] = ()) -> None:
        self._patterns = [_Pattern(unicodedata.normalize("NFC", one)) for one in patterns]

    def __bool__(self) -> bool:
        return bool(self._patterns)

    def matches(self, path: str) -> bool:
        """Return whether a relative path is excluded. The path of a folder must end with a slash."""
        return bool(self._patterns) and any(one.matches(unicodedata.normalize("NFC", path)) for one in self._patterns)

    def walk(self, folder: Path, on_error: Callable[[OSError], None]) -> Iterator[tuple[Path, list[str], list[str]]]:
        """Work like `Path.walk`, but neither yield nor enter what is excluded."""
        for root, folders, files in folder.walk(on_error=on_error):
            parent = "".join(f"{name}/" for name in root.relative_to(folder).parts)
            folders[:] = [name for name in folders if not self.matches(f"{parent}{name}/")]
            yield root, folders, [name for name in files if not self.matches(parent + name)]


class _Pattern:
    def __init__(self, text: str) -> None:
        if re.search(r"\{[^{}]*,[^{}]*\}", text):
            raise click.UsageError(f"--exclude {text!r} has a list in braces; give each pattern its own --exclude")
        body = re.sub(r"(?<=[^/.]/)\*+$", "", text)  # `logs/*` is `logs/`, which need not be read
        self._is_for_folders = body.endswith("/")
        is_anchored = body.startswith(("/", "./"))
        body = re.sub(r"^(\./|/|\*\*/)", "", body).rstrip("/") if body != "**/" else "*"
        if body in ("", "."):
            raise click.UsageError(f"--exclude needs a pattern such as '*.tmp' or 'cache/', not {text!r}")
        self._is_for_names = not is_anchored and "/" not in body
        whole = body if self._is_for_names else f"{'' if is_anchored else '*'}/{body}/*"
        # As in .gitignore, `a/**/b` also matches `a/b`.
        self._expression = re.compile("|".join(map(fnmatch.translate, {whole, whole.replace("/**/", "/")})))

    def matches(self, path: str) -> bool:
        if self._is_for_folders:
            path = path[: path.rfind("/") + 1]
        if self._is_for_names:
            return any(self._expression.match(name) for name in path.split("/") if name)
        return bool(path and self._expression.match(f"/{path.removesuffix('/')}/"))
