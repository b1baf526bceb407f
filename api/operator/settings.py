"""The route from which the console reads the cluster's settings. It needs the root key."""

from quart import Blueprint, ResponseReturnValue

from api.runtime.openapi.operations import described
from cluster.config import Config
from cluster.local.redacted_settings import redact_settings


def settings_blueprint(config: Config) -> Blueprint:
    """Return the route that lists the settings in `config`, with which this process runs."""
    blueprint = Blueprint("settings", __name__)

    @blueprint.get("/settings")
    @described()
    async def list_settings() -> ResponseReturnValue:
        changed = [*redact_settings(config, with_defaults=False)]
        return {"values": redact_settings(config, with_defaults=True), "changed": changed}

    return blueprint
