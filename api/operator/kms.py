"""Operator API routes that manage the named keys for SSE-KMS. The JSON bodies are in `api.core.kms.schema`."""

from copy import replace

from quart import Blueprint, ResponseReturnValue, jsonify

from api.core.kms.administration import KeyAdministration
from api.core.kms.names import CLUSTER_KEY_BACKUP_ADVICE
from api.core.kms.schema import KeyChangeBody, NamedKeyEntry, NamedKeyList, NewKeyBody
from api.operator.request import NO_STORE, request
from api.operator.users import begin_request, read_body
from api.protocols.rest.errors import error_response
from api.runtime.http.messages import parse_query
from api.runtime.http.quart_adapter import to_quart_response
from api.runtime.openapi.operations import described
from cluster.config import Config
from cluster.errors import Refused
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.named_keys import DEFAULT_KEY
lazy from api.core.operations.dependents import check_no_setting_uses_key


def kms_blueprint(keys: KeyAdministration, meta: Metadata, config: Config) -> Blueprint:
    """Return the routes that manage named encryption keys."""
    blueprint, limits = Blueprint("kms", __name__), config.limits

    @blueprint.errorhandler(Refused)
    async def respond_with_error(error: Refused) -> ResponseReturnValue:
        response = error_response(error, request.message.request_id)
        # Return 404 for a missing key. The object port returns 400 instead, because a 404 there would mean that the
        # object is missing.
        return to_quart_response(replace(response, status=404) if error.code == "NoSuchNamedKey" else response)

    @blueprint.get("/kms")
    @described(action="trilith:ReadNamedKeys", returns=NamedKeyList)
    async def list_named_keys() -> ResponseReturnValue:
        """List all named keys, and what uses each key."""
        return jsonify(await keys.show_all_keys(begin_request("kms:ListKeys"))), NO_STORE

    @blueprint.post("/kms")
    @described(action="trilith:ManageNamedKeys", body=NewKeyBody, returns=NamedKeyEntry, status=201)
    async def add_named_key() -> ResponseReturnValue:
        """Add a key for SSE-KMS."""
        call, body = begin_request("kms:CreateKey"), await read_body(NewKeyBody, limits)
        call.notes.resource = f"/kms/{body.name[:200]}"
        await keys.add(body, call)
        entry = await keys.show(body.name, call)
        entry.warning = None if entry.vault else CLUSTER_KEY_BACKUP_ADVICE
        return jsonify(entry), 201, NO_STORE

    @blueprint.get("/kms/<name:name>")
    @described(action="trilith:ReadNamedKeys", returns=NamedKeyEntry)
    async def get_named_key(name: str) -> ResponseReturnValue:
        """Return one named key, and what uses it."""
        return jsonify(await keys.show(name, begin_request("kms:DescribeKey"))), NO_STORE

    @blueprint.put("/kms/<name:name>")
    @described(action="trilith:ManageNamedKeys", body=KeyChangeBody, returns=NamedKeyEntry)
    async def change_named_key(name: str) -> ResponseReturnValue:
        """Enable or disable a key, or change which users may use it or where it is stored in Vault."""
        call, body = begin_request("kms:UpdateKey"), await read_body(KeyChangeBody, limits)
        await keys.change(name, body, call)
        return jsonify(await keys.show(name, call)), NO_STORE

    @blueprint.post("/kms/<name:name>/rotate")
    @described(action="trilith:ManageNamedKeys", returns=NamedKeyEntry)
    async def rotate_named_key(name: str) -> ResponseReturnValue:
        """Rotate a key by creating a new version of it."""
        call = begin_request("kms:RotateKey")
        warning = await keys.rotate(name, call)
        entry = await keys.show(name, call)
        entry.warning = warning
        return jsonify(entry), NO_STORE

    @blueprint.delete("/kms/<name:name>")
    @described(action="trilith:ManageNamedKeys", query=("in_use",))
    async def remove_named_key(name: str) -> ResponseReturnValue:
        """Remove a key that no setting uses. Removing a key that objects still use requires `in_use=true`."""
        call, in_use = (
            begin_request("kms:DeleteKey", "in_use"),
            parse_query(request.query_string).get("in_use", "false"),
        )
        if in_use not in ("true", "false"):
            raise Refused("InvalidArgument", f"in_use is {in_use[:40]!r}; it must be true or false")
        if name != DEFAULT_KEY:  # which is never removed
            await check_no_setting_uses_key(MetaCalls(meta, until=call.deadline), config.s3, name)
        await keys.remove(name, call, in_use=in_use == "true")
        return "", 204

    return blueprint
