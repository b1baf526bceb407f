"""Operator API routes for the quotas and rate limits of users."""

from quart import Blueprint, ResponseReturnValue, jsonify

from api.core.operations.quotas import Quotas
from api.operator.request import NO_STORE
from api.operator.users import begin_request, read_body
from api.protocols.rest.descriptions import quota_entry, rate_limits
from api.protocols.rest.quotas import build_quota_command, build_rate_limits_command
from api.runtime.openapi.operations import described
from cluster.limits import Limits
from trilith._protocol.schema import QuotaChange, QuotaList, RateLimits


def quotas_blueprint(quotas: Quotas, limits: Limits) -> Blueprint:
    """Return the routes that read and change the quotas and rate limits of users."""
    blueprint = Blueprint("quotas", __name__)

    @blueprint.get("/users/<name:name>/quota")
    @described(action="trilith:ReadUsers", returns=QuotaList)
    async def get_user_quota(name: str) -> ResponseReturnValue:
        """Return the quota of a user."""
        return await quota_response(name, begin_request("admin:GetQuota").deadline)

    @blueprint.put("/users/<name:name>/quota")
    @described(action="trilith:ManageQuotas", body=QuotaChange, returns=QuotaList)
    async def change_user_quota(name: str) -> ResponseReturnValue:
        """Change the quota limits that are specified in the body. A null value removes a limit."""
        call, body = begin_request("admin:SetQuota"), await read_body(QuotaChange, limits)
        await quotas.set(build_quota_command("user", name, body), call)
        return await quota_response(name, call.deadline)

    @blueprint.get("/users/<name:name>/limits")
    @described(action="trilith:ReadUsers", returns=RateLimits)
    async def get_user_rate_limits(name: str) -> ResponseReturnValue:
        """Return the rate limits of a user."""
        return jsonify(
            rate_limits(await quotas.rate_limits_of_user(name, begin_request("admin:GetRateLimits")))
        ), NO_STORE

    @blueprint.put("/users/<name:name>/limits")
    @described(action="trilith:ManageQuotas", body=RateLimits, returns=RateLimits)
    async def change_user_rate_limits(name: str) -> ResponseReturnValue:
        """Change the rate limits that are specified in the body. A null value removes a limit."""
        call, body = begin_request("admin:SetRateLimits"), await read_body(RateLimits, limits)
        await quotas.set(build_rate_limits_command("user", name, body), call)
        return jsonify(rate_limits(await quotas.rate_limits_of_user(name, call))), NO_STORE

    async def quota_response(user: str, deadline: float) -> ResponseReturnValue:
        found = [quota for quota in await quotas.list(deadline) if (quota.kind, quota.name) == ("user", user)]
        return jsonify(QuotaList(list(map(quota_entry, found)))), NO_STORE

    return blueprint
