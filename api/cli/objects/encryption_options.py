"""The options of `put`, `get`, `cat`, `cp` and `stat` for encrypted objects."""

import functools
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from api.client.encryption import customer_key_headers, kms_or_sse_s3_headers
from cluster.errors import Refused

_EXISTING_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)


def encryption_options(*, writes: bool = False, copies: bool = False) -> Callable[[Callable[..., None]], Any]:
    """Return a decorator that adds the encryption options to a command. The command receives the resulting request
    headers as its `encryption` parameter."""
    options = [
        click.option(
            "--customer-key",
            type=_EXISTING_FILE,
            help="File with your own key for the object (SSE-C): 32 random bytes, raw, in hex or in base64.",
        )
    ]
    if writes:
        options += [
            click.option("--key", metavar="NAME", help="Encrypt with this key from `trilith kms` (SSE-KMS)."),
            click.option(
                "--encrypt", is_flag=True, help="Encrypt with the bucket's default key, or with SSE-S3 if it has none."
            ),
        ]
    if copies:
        options.insert(
            0,
            click.option(
                "--source-customer-key",
                type=_EXISTING_FILE,
                help="File with your own encryption key for SOURCE (SSE-C).",
            ),
        )

    def decorate(function: Callable[..., None]) -> Any:
        @functools.wraps(function)
        def with_headers(
            customer_key: Path | None,
            key: str | None = None,
            source_customer_key: Path | None = None,
            *,
            encrypt: bool = False,
            **others: Any,
        ) -> None:
            if key is not None and (customer_key is not None or not key):
                raise click.UsageError("--key needs the name of a key, and cannot be combined with --customer-key")
            headers = kms_or_sse_s3_headers(key) if (encrypt or key) and customer_key is None else {}
            try:
                headers |= {} if customer_key is None else customer_key_headers(customer_key)
                if source_customer_key is not None:
                    headers |= customer_key_headers(source_customer_key, of_source=True)
            except Refused as error:
                raise click.UsageError(error.message) from None
            function(encryption=headers, **others)

        return functools.reduce(lambda decorated, option: option(decorated), options, with_headers)

    return decorate
