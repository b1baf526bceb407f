"""The quotas and rate limits of users on the operator port, as JSON."""

from quart import Blueprint, ResponseReturnValue, jsonify

from api.core.operations.quotas import Quotas
from api.operator.adapter import NO_STORE
from api.operator.users import begin, read_body
from api.protocols.rest.descriptions import quota_entry, rate_limits
from api.protocols.rest.quotas import quota_command, rates_command
from api.protocols.rest.schema import QuotaChange, QuotaList, RateLimits
from api.runtime.openapi.operations import described
from cluster.limits import Limits


def quotas_blueprint(quotas: Quotas, limits: Limits) -> Blueprint:
    """The routes of quotas."""
    blueprint = Blueprint("quotas", __name__)

    @blueprint.get("/users/<name:name>/quota")
    @described(action="trilith:ReadUsers", returns=QuotaList)
    async def get_user_quota(name: str) -> ResponseReturnValue:
        """The quota of a user."""
        return await listed(name, begin("admin:GetQuota").deadline)

    @blueprint.put("/users/<name:name>/quota")
    @described(action="trilith:ManageQuotas", body=QuotaChange, returns=QuotaList)
    async def change_user_quota(name: str) -> ResponseReturnValue:
        """Change the limits that the body names. Null removes a limit."""
        call, body = begin("admin:SetQuota"), await read_body(QuotaChange, limits)
        await quotas.set(quota_command("user", name, body), call)
        return await listed(name, call.deadline)

    @blueprint.get("/users/<name:name>/limits")
    @described(action="trilith:ReadUsers", returns=RateLimits)
    async def get_user_rate_limits(name: str) -> ResponseReturnValue:
        """The rate limits of a user."""
        return jsonify(rate_limits(await quotas.rates_of_user(name, begin("admin:GetRateLimits")))), NO_STORE

    @blueprint.put("/users/<name:name>/limits")
    @described(action="trilith:ManageQuotas", body=RateLimits, returns=RateLimits)
    async def change_user_rate_limits(name: str) -> ResponseReturnValue:
        """Change the rate limits that the body names. Null removes a limit."""
        call, body = begin("admin:SetRateLimits"), await read_body(RateLimits, limits)
        await quotas.set(rates_command("user", name, body), call)
        return jsonify(rate_limits(await quotas.rates_of_user(name, call))), NO_STORE

    async def listed(user: str, deadline: float) -> ResponseReturnValue:
        found = [quota for quota in await quotas.list(deadline) if (quota.kind, quota.name) == ("user", user)]
        return jsonify(QuotaList(list(map(quota_entry, found)))), NO_STORE

    return blueprint
