"""Shell completion of bucket names and keys, from the cluster that the command would use. Errors are ignored, and the
lookup has a short timeout."""

import contextlib
import threading
from collections.abc import Callable

import click
from click.shell_completion import CompletionItem

PATIENCE_S = 1.5
"""The time limit of a completion. It is short, because the user is waiting at the prompt."""

type Items = list[CompletionItem[str]]

_FILE: Items = [CompletionItem("", type="file")]


def complete_bucket(ctx: click.Context, _: click.Parameter, incomplete: str) -> Items:
    """Return the completions for a bucket name."""
    return _items(_find(ctx, incomplete, only_buckets=True))


def complete_name(ctx: click.Context, _: click.Parameter, incomplete: str) -> Items:
    """Return the completions for BUCKET/KEY, one path level at a time."""
    return _items(_find(ctx, incomplete))


def complete_file(_ctx: click.Context, _: click.Parameter, _incomplete: str) -> Items:
    """Let the shell complete a file name."""
    return _FILE


def complete_folder(_ctx: click.Context, _: click.Parameter, _incomplete: str) -> Items:
    """Let the shell complete a folder name."""
    return [CompletionItem("", type="dir")]


def complete_name_or_file(ctx: click.Context, parameter: click.Parameter, incomplete: str) -> Items:
    """Return the completions for BUCKET/KEY, or let the shell complete a file name if nothing in the cluster
    matches."""
    return (not incomplete.startswith(("/", ".", "~")) and complete_name(ctx, parameter, incomplete)) or _FILE


def _items(found: list[str]) -> Items:
    return [CompletionItem(name) for name in found if name.isprintable()]


def _find(ctx: click.Context, incomplete: str, *, only_buckets: bool = False) -> list[str]:
    found: list[str] = []

    def search() -> None:
        # Ignore all errors: without a cluster, a key or the permission to list, there is nothing to complete. The click
        # context is entered because it holds --profile.
        with contextlib.suppress(Exception), ctx.scope(cleanup=False):
            found.extend(_search(ctx.params.get("directory"), ctx.params.get("endpoint"), incomplete, only_buckets))

    _within(PATIENCE_S, search)
    return found


def _within(seconds: float, act: Callable[[], None]) -> None:
    """Run a function in a daemon thread, and wait at most `seconds` for it. If it takes longer, the thread is abandoned
    until the process exits."""
    thread = threading.Thread(target=act, daemon=True)
    thread.start()
    thread.join(seconds)


def _search(directory: str | None, endpoint: str | None, incomplete: str, only_buckets: bool) -> list[str]:
    from api.client import listings, names
    from api.client.endpoint import find
    from api.client.http import Client

    name = names.without_scheme(incomplete)
    scheme = incomplete.removesuffix(name)
    with Client(find(directory, endpoint), timeout_s=PATIENCE_S, attempts=1) as client:
        bucket, slash, _ = name.partition("/")
        if not slash or only_buckets:
            end = "" if only_buckets else "/"
            return [scheme + each.name + end for each in listings.buckets(client) if each.name.startswith(name)]
        page = next(listings.objects(client, names.parse(incomplete), "/"))
        return [f"{scheme}{bucket}/{key}" for key in (*page.prefixes, *(entry.key for entry in page.objects))]
