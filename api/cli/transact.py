"""`trilith transact`: runs a transaction from a JSON file."""

from typing import BinaryIO

import click
import msgspec

from api.cli.options import SelectedCluster, uses_object_port
from api.cli.output import print_json
from api.client.progress import escape_for_terminal
from cluster.text import plural
from trilith._client.http import decode
from trilith._protocol.transactions_schema import PATH, TransactionDone


@click.command()
@click.argument("file", type=click.File("rb"))
@uses_object_port
def transact(file: BinaryIO, cluster: SelectedCluster, as_json: bool) -> None:
    """Change several objects in one atomic transaction.

    FILE contains up to 100 operations in JSON; `-` is standard input. The operations are put, copy, rename, delete, tag
    and check. Each may have the conditions if_match and if_none_match.

    \b
    {"operations": [
      {"op": "put", "bucket": "site", "key": "v2", "text": "Hi"},
      {"op": "delete", "bucket": "site", "key": "v1", "if_match": "*"}
    ]}

    The objects that a transaction writes can have 10,000 parts or chunks of 8 MiB in total.
    """
    done = decode(cluster.client().send_json("POST", PATH, file.read()), TransactionDone)
    if as_json:
        print_json(msgspec.to_builtins(done))
        return
    for result in done.results:
        click.echo(
            f"{result.op:<6}  {escape_for_terminal(f'{result.bucket}/{result.key}')}  {result.etag or ''}".rstrip()
        )
    click.echo(f"committed {plural(len(done.results), 'operation')}")
