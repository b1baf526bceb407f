"""An import copies inventories without their schedules, and leaves alone what was changed here."""

import json

from api.client.inventory import inventory_path, list_inventories
from api.core.access.principal import account_id
from tests.api.core.inventory.site import configuration
from tests.api.migration.importing.between_clusters import _environment, blocking, run  # noqa: F401 - a fixture
from trilith._client.http import HttpClient


@blocking
def test_an_inventory_is_copied_after_its_destination(source, target):
    def imported():
        return json.loads(run(source, target, "box", "reports", "--json").stdout)["not_copied"]

    path = inventory_path("box", "one")
    with HttpClient(source) as there, HttpClient(target) as here:
        for name in ("box", "reports"):
            there.call("PUT", f"/buckets/{name}").body()
        there.send_json("PUT", path, configuration({"AccountId": account_id(source.access_key)})).body()
        [line] = imported()
        assert "`trilith inventory set box one --frequency daily` turns it on" in line
        [copy] = list_inventories(here, "box")
        assert (copy.next, copy.configuration.target.account_id) == (None, "")
        here.send_json("PUT", path, configuration()).body()
        assert imported() == []
        here.call("DELETE", path).body()
        assert imported() == [
            "box: inventory configuration one: it was set or removed in this cluster, so it is not overwritten"
        ]
        assert list_inventories(here, "box") == []
