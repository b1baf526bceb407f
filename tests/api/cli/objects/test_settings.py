"""`trilith tag` and `trilith cors` on a served cluster, and messages that name the way out."""

import json
from pathlib import Path

from tests.api.cli.served import commands

RULE = {"AllowedMethods": ["GET", "PUT"], "AllowedOrigins": ["https://a.test"], "ExposeHeaders": ["ETag"]}


async def test_tags_are_set_shown_and_removed() -> None:
    async with commands() as (trilith, _):
        await trilith("cp", "default/a", "default/b", code=3)
        await trilith("put", "/etc/hostname", "default/a b")
        for name in ("default/a b", "default"):
            assert (await trilith("tag", "show", name)).stdout == ""
            await trilith("tag", "set", name, "owner=ann ü", "x=1=2")
            assert (await trilith("tag", "show", name)).stdout == "owner=ann ü\nx=1=2\n"
            assert json.loads((await trilith("tag", "show", name, "--json")).stdout)["tags"]["x"] == "1=2"
            await trilith("tag", "remove", name)
            assert (await trilith("tag", "show", name)).stdout == ""
        assert "'x' is not KEY=VALUE" in (await trilith("tag", "set", "default", "x", code=2)).stderr
        assert "InvalidTag: " in (await trilith("tag", "set", "default", "aws:x=1", code=1)).stderr
        await trilith("tag", "show", "default/none", code=3)


async def test_cors_rules_are_set_from_json_and_xml(tmp_path: Path) -> None:
    file = tmp_path / "cors"
    xml = (
        '<CORSConfiguration xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><CORSRule><ID>one</ID>'
        "<AllowedMethod>GET</AllowedMethod><AllowedOrigin>*</AllowedOrigin><MaxAgeSeconds>30</MaxAgeSeconds>"
        "</CORSRule></CORSConfiguration>"
    )
    from_xml = {"ID": "one", "AllowedMethods": ["GET"], "AllowedOrigins": ["*"], "MaxAgeSeconds": 30}
    async with commands() as (trilith, _):
        for text, rule in (
            (json.dumps({"CORSRules": [RULE]}), RULE),
            (json.dumps([RULE]), RULE),
            (xml, from_xml),
            (json.dumps([from_xml]), from_xml),
        ):
            file.write_text(text)
            await trilith("cors", "set", "default", str(file))
            assert json.loads((await trilith("cors", "show", "default")).stdout) == {"CORSRules": [rule]}
        await trilith("cors", "remove", "default")
        assert "NoSuchCORSConfiguration" in (await trilith("cors", "show", "default", code=3)).stderr
        for text, message in (
            ("{}", "missing required field `CORSRules`"),
            ('[{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"], "Max": 1}]', "unknown field `Max`"),
            ("GET", "neither XML nor the JSON"),
            ("<CORSConfiguration/>", "a CORS configuration must have 1 to 100 rules"),
        ):
            file.write_text(text)
            assert message in (await trilith("cors", "set", "default", str(file), code=1)).stderr


async def test_messages_name_the_way_out(tmp_path: Path) -> None:
    nowhere = {"AWS_ENDPOINT_URL": "", "TRILITH_DIR": str(tmp_path / "a b")}
    async with commands() as (trilith, _):
        for words, code, environment, message in (
            (("put", str(tmp_path), "default/x"), 1, {}, "add -r"),
            (("cp", str(tmp_path), "default/x"), 1, {}, "add -r"),
            (("backup", "check", __file__), 1, {}, "`trilith backup verify FILE`"),
            (("restore",), 2, {}, "Did you mean 'cp --version-id' or 'backup restore' or 'thaw'?"),
            (("put", "/etc/hostname", "none/x"), 3, {}, "`trilith bucket add NAME`"),
            (("put", "-r", str(tmp_path), "none"), 3, {}, "`trilith bucket add NAME`"),
            (("ls",), 4, {"AWS_SECRET_ACCESS_KEY": "wrong"}, "`trilith user add NAME`"),
            (("ls",), 4, {"AWS_SECRET_ACCESS_KEY": ""}, "`trilith user add NAME`"),
            (("ls",), 5, nowhere, f"`trilith up '{tmp_path}/a b'`"),
            (("stauts",), 2, {}, "'status'"),
            (("copy",), 2, {}, "Did you mean 'cp'?"),
            (("ls", "--recursiv"), 2, {}, "'--recursive'"),
        ):
            assert message in (await trilith(*words, code=code, **environment)).stderr
