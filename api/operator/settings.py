"""The route by which the console shows the settings of the cluster to the root key."""

from quart import Blueprint, ResponseReturnValue

from api.runtime.openapi.operations import described
from cluster.config import Config
from cluster.local.shown_settings import shown_settings


def settings_blueprint(config: Config) -> Blueprint:
    """`config` has the settings that this process runs with."""
    blueprint = Blueprint("settings", __name__)

    @blueprint.get("/settings")
    @described()
    async def list_settings() -> ResponseReturnValue:
        changed = [*shown_settings(config, with_defaults=False)]
        return {"values": shown_settings(config, with_defaults=True), "changed": changed}

    return blueprint
