"""DuckDB reads an inventory report that was made under writes and across the death of the steward."""

import itertools
import json
import re
import shutil
from pathlib import Path

import pytest
import trio

from api.client.inventory import find_inventory, inventory_path
from chaos.bench.listings import create_filled_bucket, make_numbered_key
from tests.api.core.inventory.site import configuration
from tests.clients.environments import environment, program
from tests.polling import block_until
from trilith._client import listings
from trilith._client.http import HttpClient
from trilith._client.names import Name
from trilith._client.paths import object_path

pytestmark = pytest.mark.clients

OBJECTS = 20_000


@pytest.mark.skipif(not shutil.which("duckdb"), reason="needs duckdb with httpfs on PATH; conda-forge has both")
def test_a_report_that_is_made_under_writes_equals_a_snapshot(programs, store):
    access, roles = store.access, store.roles
    trio.run(create_filled_bucket, roles.config, "counted", OBJECTS)
    with HttpClient(access) as client:
        client.call("PUT", "/buckets/reports").body()
        client.send_json("PUT", object_path(Name("counted", 'a +,"ü\n%')), "content").body()

        given = configuration({"Encryption": {"SSES3": {}}}, IsEnabled=False, OptionalFields=["Size", "ETag"])
        aws = (environment("aws").with_name("aws"), "--endpoint-url", access.endpoint, "s3api")
        options = ("--bucket", "counted", "--id", "one", "--inventory-configuration", json.dumps(given))
        programs(*aws, "put-bucket-inventory-configuration", *options)
        listed = json.loads(programs(*aws, "list-bucket-inventory-configurations", "--bucket", "counted"))
        assert listed["InventoryConfigurationList"] == [given]

        alias = json.loads(client.send_json("POST", "/buckets/counted/snapshots", {"label": "s"}).body())["alias"]
        client.call("POST", inventory_path("counted", "one") + "/reports").body()
        numbers = itertools.count(1)

        def write():
            number = next(numbers) * 7919 % OBJECTS
            client.call("DELETE", object_path(Name("counted", make_numbered_key(number, OBJECTS)))).body()
            for key in (make_numbered_key(number - 1, OBJECTS), f"new/{number}"):
                client.send_json("PUT", object_path(Name("counted", key)), "changed").body()
            return find_inventory(client, "counted", "one").running is None

        roles.kill("steward-1")
        assert not write()
        roles.start("steward-1")
        block_until(write)
        manifest = find_inventory(client, "counted", "one").last.manifest
        expected = [(one.key, one.size, one.etag) for one in listings.list_objects(client, Name(alias, ""))]

    example = re.search(
        r"```sql\n(.*?)ORDER BY", (Path(__file__).parents[2] / "docs/use/transactions.md").read_text(), re.DOTALL
    )[1]
    query = re.sub(r"reports/photos/\S*json", manifest, example).replace("), size", "), size, column3")
    setup = (
        "SET autoinstall_known_extensions = false; LOAD httpfs; SET s3_url_style = 'path'; SET s3_use_ssl = false; "
        f"SET s3_endpoint = '{access.endpoint.removeprefix('http://')}';"
    )
    rows = json.loads(programs(program("duckdb"), "-unsigned", "-json", "-c", setup + query))
    assert len(rows) == OBJECTS + 1
    assert [tuple(row.values()) for row in rows] == expected
