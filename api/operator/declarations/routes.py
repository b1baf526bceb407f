"""The routes of `trilith apply` and `trilith export` on the operator port.

A declaration can grant any permission to anybody, so the routes need the root key. The rest of the package is imported
on first use.
"""

from typing import Any

import trio
from quart import Blueprint, jsonify
from quart.typing import ResponseReturnValue

from api.operator.request import NO_STORE, request
from api.operator.users import begin_request
from api.protocols.rest.bodies import read_json
from api.runtime.openapi.operations import described
from cluster.config import Config
from cluster.errors import Refused
from cluster.input_files import BYTES_MAX
from cluster.sealing import Sealer
from metaraft.protocol.client import AccessMetadata
lazy from api.operator.declarations.apply import apply_declaration_to_cluster
lazy from api.operator.declarations.export import export_cluster_declaration
lazy from api.operator.declarations.schema import APPLY_S_MAX, parse_declaration
lazy from api.operator.declarations.site import TargetCluster


def declarations_blueprint(meta: AccessMetadata, config: Config, sealer: Sealer, root: str, root_key: str) -> Blueprint:
    """Return the routes that export, plan and apply declarations. `root` is the canonical id of the root account."""
    blueprint, one_at_a_time = Blueprint("declaration", __name__), trio.Lock()

    @blueprint.get("/declaration")
    @described(returns=dict[str, Any])
    async def export_declaration() -> ResponseReturnValue:
        """Export the cluster's declaration as JSON, like `trilith export`, without secrets."""
        begin_request("admin:ExportDeclaration")
        return jsonify(await export_cluster_declaration(TargetCluster(meta, config, sealer, root))), NO_STORE

    @blueprint.post("/declaration")
    @described(body=dict[str, Any], returns=dict[str, Any])
    async def apply_declaration() -> ResponseReturnValue:
        """Apply a declaration in JSON form, like `trilith apply`, and return the changes."""
        begin_request("admin:ApplyDeclaration")
        return await apply_or_plan(plan=False)

    @blueprint.post("/declaration/plan")
    @described(body=dict[str, Any], returns=dict[str, Any])
    async def plan_declaration() -> ResponseReturnValue:
        """Validate a declaration in JSON form, and return what applying it would change."""
        begin_request("admin:PlanDeclaration")
        return await apply_or_plan(plan=True)

    async def apply_or_plan(*, plan: bool) -> ResponseReturnValue:
        message = request.message
        values = await read_json(
            message, dict[str, Any], BYTES_MAX, what="a declaration", limit="declaration_bytes_max"
        )
        with trio.move_on_after(APPLY_S_MAX):
            async with one_at_a_time:
                applied = await apply_declaration_to_cluster(
                    TargetCluster(meta, config, sealer, root, root_key=root_key),
                    parse_declaration(values or {}),
                    plan=plan,
                )
            changed = dict.fromkeys(f"{change.kind}.{change.name}" for change in applied.changes)
            message.notes.resource = ",".join(changed)[:1000] or message.notes.resource
            return jsonify(applied), NO_STORE
        raise Refused(
            "TooLarge",
            f"applying the file took over {APPLY_S_MAX:.0f} s, and it may be partly applied; "
            "split it into smaller files",
        )

    return blueprint
