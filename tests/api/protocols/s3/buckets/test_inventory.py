"""The four operations on inventory configurations."""

from api.protocols.s3.protocol import xml
from metaraft.state import inventory as state
from tests.api.protocols.s3.composed_dialect import composed
from tests.api.protocols.s3.example_requests import INVENTORY

FULL = (
    INVENTORY.replace(">1<", ">2<")
    .replace("</Format>", "</Format><Prefix> a&amp;b</Prefix><Encryption><SSE-S3/></Encryption>")
    .replace("<OptionalFields>", "<Filter><Prefix>x</Prefix></Filter><OptionalFields>")
)


async def test_configurations_are_stored_listed_and_deleted(tmp_path, monkeypatch):
    monkeypatch.setattr(state, "INVENTORIES_MAX", 2)
    async with composed(tmp_path) as s3:
        assert (await s3.call("PUT", "/bucket?inventory&id=2", FULL)).status == 204
        for name, document, code in (
            ("3", FULL, "InvalidArgument"),
            ("3", FULL.replace(">2<", ">3<"), "TooManyConfigurations"),
            ("2", FULL.replace("CSV", "ORC"), "NotImplemented"),
            ("2", FULL.replace("Field>", "Column>"), "MalformedXML"),
        ):
            assert (await s3.call("PUT", f"/bucket?inventory&id={name}", document)).code == code
        assert (await s3.call("GET", "/bucket?inventory&id=2")).tree == xml.parse(
            FULL.encode(), "InventoryConfiguration"
        )
        listed = (await s3.call("GET", "/bucket?inventory&continuation-token=")).tree
        assert [one.value("Id") for one in listed.all("InventoryConfiguration")] == ["1", "2"]
        assert (await s3.call("DELETE", "/bucket?inventory&id=2")).status == 204
        assert (await s3.call("GET", "/bucket?inventory&id=2")).code == "NoSuchConfiguration"
