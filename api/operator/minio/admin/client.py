"""A blocking client of MinIO's admin API."""

import json

from api.client.s3 import S3Client
from api.operator.minio.admin.encryption import encrypt
from cluster.errors import UNDECODABLE, Refused, TrilithError, Unavailable
from trilith._client.http import Response

_ADMIN_PATH_PREFIX = "/minio/admin/"
_ERROR_BYTES_MAX = 64 * 1024


class AdminClient(S3Client):
    """An S3 client that can also call MinIO's admin API."""

    def call_admin(self, route: str, body: bytes | dict[str, object] = b"", /, **query: str) -> bytes:
        """Make an admin call such as `PUT add-user`, and return the response body. A dictionary is sent as encrypted
        JSON.

        Raises the same errors as `call`.
        """
        method, name = route.split()
        data = body if isinstance(body, bytes) else encrypt(self._access.secret_key, json.dumps(body).encode())
        return self.send_bytes(method, f"{_ADMIN_PATH_PREFIX}v3/{name}", data, query).body()

    def error_from_response(self, method: str, target: str, response: Response) -> TrilithError:
        """Convert an error response to an exception. The admin API returns its errors as JSON rather than XML."""
        if not target.startswith(_ADMIN_PATH_PREFIX):
            return super().error_from_response(method, target, response)
        try:
            found = json.loads(response.read_start_of_body(_ERROR_BYTES_MAX))
            kind = Unavailable if response.status == 503 else Refused
            return kind(found["Code"], found["Message"], detail={"status": str(response.status)})
        except (*UNDECODABLE, ValueError, LookupError, TypeError):
            return super().error_from_response(method, target, response)
