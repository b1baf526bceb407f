"""Shell completion of bucket names and keys, from the cluster that the command would use. Errors are ignored, and the
lookup has a short timeout."""

import contextlib
import threading
from collections.abc import Callable

import click
from click.shell_completion import CompletionItem

lazy from api.client import names
lazy from api.client.endpoint import find_connection_settings
lazy from trilith._client import listings
lazy from trilith._client.http import HttpClient

TIMEOUT_S = 1.5
"""The time limit for looking up shell completions in the cluster. It is short, because the user is waiting at the
prompt."""

type Completions = list[CompletionItem[str]]

_FILE_COMPLETION: Completions = [CompletionItem("", type="file")]


def complete_bucket(ctx: click.Context, _: click.Parameter, incomplete: str) -> Completions:
    """Return the completions for a bucket name."""
    return _completion_items(_find_names_with_timeout(ctx, incomplete, only_buckets=True))


def complete_object_name(ctx: click.Context, _: click.Parameter, incomplete: str) -> Completions:
    """Return the completions for BUCKET/KEY, one path level at a time."""
    return _completion_items(_find_names_with_timeout(ctx, incomplete))


def complete_file(_ctx: click.Context, _: click.Parameter, _incomplete: str) -> Completions:
    """Let the shell complete a file name."""
    return _FILE_COMPLETION


def complete_folder(_ctx: click.Context, _: click.Parameter, _incomplete: str) -> Completions:
    """Let the shell complete a folder name."""
    return [CompletionItem("", type="dir")]


def complete_object_or_file_name(ctx: click.Context, parameter: click.Parameter, incomplete: str) -> Completions:
    """Return the completions for BUCKET/KEY, or let the shell complete a file name if nothing in the cluster
    matches."""
    return (
        not incomplete.startswith(("/", ".", "~")) and complete_object_name(ctx, parameter, incomplete)
    ) or _FILE_COMPLETION


def _completion_items(found: list[str]) -> Completions:
    return [CompletionItem(name) for name in found if name.isprintable()]


def _find_names_with_timeout(ctx: click.Context, incomplete: str, *, only_buckets: bool = False) -> list[str]:
    found: list[str] = []

    def search() -> None:
        # Ignore all errors: without a cluster, a key or the permission to list, there is nothing to complete. The click
        # context is entered because it holds --profile.
        with contextlib.suppress(Exception), ctx.scope(cleanup=False):
            found.extend(
                _list_matching_names(ctx.params.get("directory"), ctx.params.get("endpoint"), incomplete, only_buckets)
            )

    _run_with_timeout(TIMEOUT_S, search)
    return found


def _run_with_timeout(seconds: float, act: Callable[[], None]) -> None:
    """Run a function in a daemon thread, and wait at most `seconds` for it. If it takes longer, the thread is abandoned
    until the process exits."""
    thread = threading.Thread(target=act, daemon=True)
    thread.start()
    thread.join(seconds)


def _list_matching_names(directory: str | None, endpoint: str | None, incomplete: str, only_buckets: bool) -> list[str]:
    name = names.without_scheme(incomplete)
    scheme = incomplete.removesuffix(name)
    with HttpClient(find_connection_settings(directory, endpoint), timeout_s=TIMEOUT_S, attempts=1) as client:
        bucket, slash, _ = name.partition("/")
        if not slash or only_buckets:
            end = "" if only_buckets else "/"
            return [scheme + each.name + end for each in listings.list_buckets(client) if each.name.startswith(name)]
        page = next(listings.list_object_pages(client, names.parse_name(incomplete), "/"))
        return [f"{scheme}{bucket}/{key}" for key in (*page.prefixes, *(entry.key for entry in page.objects))]
