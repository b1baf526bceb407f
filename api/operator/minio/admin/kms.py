"""`mc admin kms key`. As in MinIO, all users may use a key that is created through this API."""

from api.core.kms.schema import NewKeyBody
from api.operator.minio.admin.request import AdminRequest, Route, Routes
from metaraft.protocol.named_keys import ANY_KEY_USER


async def _create_key(admin: AdminRequest) -> None:
    await admin.authorize_admin_action("trilith:ManageNamedKeys")
    await admin.parts.keys.add(NewKeyBody(admin.required_parameter("key-id"), (ANY_KEY_USER,)), admin.call)


async def _list_keys(admin: AdminRequest) -> object:
    await admin.authorize_admin_action("trilith:ReadNamedKeys")
    prefix = admin.query.get("pattern", [""])[0].removesuffix("*")
    keys = (await admin.parts.keys.show_all_keys(admin.call)).keys
    return [{"name": key.name, "createdAt": key.created} for key in keys if key.name.startswith(prefix)]


async def _get_key_status(admin: AdminRequest) -> object:
    await admin.authorize_admin_action("trilith:ReadNamedKeys")
    name = admin.query.get("key-id", ["default"])[0]
    keys = (await admin.parts.keys.show_all_keys(admin.call)).keys
    # The encryption key `default` is always reported as working, because it is created on first use.
    problems = {"default": ""} | {
        key.name: key.problem or ("" if key.enabled else "the key is disabled") for key in keys
    }
    return {"key-id": name, "encryption-error": problems.get(name, "there is no such key")}


ROUTES: Routes = {
    "POST /minio/kms/v1/key/create": Route(_create_key),
    "GET /minio/kms/v1/key/list": Route(_list_keys),
    "GET /minio/kms/v1/key/status": Route(_get_key_status),
}
