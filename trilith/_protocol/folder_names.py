"""Decides which keys a name that a person has typed selects. Does no I/O.

Rules:
* The name `logs` selects the object `logs` and the folder `logs/`. It never selects its **siblings**, which are the
  other keys that begin with the same text, such as `logs.txt` and `logs-2026/a`.
* A **partial** name also selects its siblings. The user has to ask for that.
* A name that matches only siblings is refused, because the user has probably meant a partial name.
* A lasting rule has one S3 prefix, and also applies to future keys, so the existing keys cannot show what the user has
  meant. Its name must end with a slash, or be partial.

The `prefix` parameters of the S3 API and the REST API are no such names. They match every key that begins with them.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Protocol

from trilith._errors import Refused

PARTIAL_NAME_OPTION = "--partial-name"


class HasKey(Protocol):
    """An entry of any listing."""

    @property
    def key(self) -> str: ...


@dataclass(frozen=True)
class KeySelection:
    """The keys of a bucket that `name` selects. The empty name selects all keys."""

    name: str
    is_partial: bool = False

    @property
    def is_prefix(self) -> bool:
        """Whether the selection consists of all keys that begin with the name, so that the name is an S3 prefix."""
        return self.is_partial or not self.name or self.name.endswith("/")

    @property
    def folder(self) -> str:
        """The S3 prefix of all selected keys, except for the key that equals the name."""
        return self.name if self.is_prefix else f"{self.name}/"

    def selects(self, key: str) -> bool:
        """Return whether a key belongs to the selection."""
        return key == self.name or key.startswith(self.folder)

    def entries[T: HasKey](
        self, list_prefix: Callable[[str], Iterable[T]], exists: Callable[[], bool] = lambda: False
    ) -> Iterator[T]:
        """Yield the selected entries of a listing, without reading through the siblings.

        `list_prefix` lists the entries below an S3 prefix in the order of their keys. Raises Refused (PartialName) if
        only siblings have entries, unless `exists` finds the object or the folder outside this listing.
        """
        if self.is_prefix:
            yield from list_prefix(self.name)
            return
        is_found = False
        for following in list_prefix(self.name):
            if following.key != self.name:
                break
            is_found = True
            yield following
        else:
            return
        for entry in list_prefix(self.folder):
            is_found = True
            yield entry
        if not (is_found or self.selects(following.key) or exists()):
            raise self.only_siblings_error(following.key)

    def only_siblings_error(self, sibling: str) -> Refused:
        """Return the error for a name that is neither an object nor a folder, but begins the key `sibling`."""
        return Refused(
            "PartialName",
            f"{self.name!r} is neither an object nor a folder, but other keys begin with it, such as {sibling!r}; "
            f"{self.advice()}",
        )

    def advice(self, option: str = PARTIAL_NAME_OPTION) -> str:
        """Return the two ways to say what the name means. `option` makes the name partial."""
        return f"write {self.folder!r} for the folder, or add {option} for all keys that begin with {self.name!r}"

    def rule_prefix(self, option: str = PARTIAL_NAME_OPTION) -> str:
        """Return the S3 prefix for a lasting rule. Raises Refused (PartialName) if the prefix would match siblings
        although the name is not partial."""
        if not self.is_prefix:
            message = f"a rule for {self.name!r} would also apply to keys such as {self.name + '.txt'!r}"
            raise Refused("PartialName", f"{message}; {self.advice(option)}")
        return self.name
