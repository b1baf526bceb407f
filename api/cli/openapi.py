"""`trilith openapi`: the OpenAPI document of the REST API or the operator API, as the cluster serves it."""

import click
import msgspec

from api.cli.options import client_of, dir_option, operator_client


@click.command()
@click.argument("api", type=click.Choice(["rest", "operator"]))
@dir_option("a local cluster")
@click.option("--endpoint", help="URL of that API's port; keys from AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY.")
def openapi(api: str, directory: str | None, endpoint: str | None) -> None:
    """Print the OpenAPI document of an API.

    Tools generate clients from it. It comes from the running cluster, so it describes that version.

    \b
    trilith openapi rest > rest.json
    trilith openapi operator > operator.json
    """
    with (client_of if api == "rest" else operator_client)(directory, endpoint) as client:
        if api == "rest":
            client.learn_server()  # an earlier release takes a signed request for this path for a request of S3
        click.echo(msgspec.json.format(b"".join(client.call("GET", "/openapi.json").pieces())))
