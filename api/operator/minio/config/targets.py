"""Translates the variables `MINIO_NOTIFY_KIND_FIELD[_ID]` into notification targets."""

from collections.abc import Callable
from pathlib import Path
from urllib.parse import quote, urlencode

from api.operator.minio.config.variables import MinioVariables
from cluster.errors import Refused
from cluster.input_files import read_text

type TargetFields = dict[str, str]
"""The fields of a notification target, as the operator API accepts them."""


class _TargetVariables:
    """Reads the `MINIO_NOTIFY_*` variables of one notification target."""

    def __init__(self, variables: MinioVariables, kind: str, suffix: str) -> None:
        self._variables, self._prefix, self._ending = variables, f"NOTIFY_{kind}_", suffix

    def text(self, field: str) -> str:
        return self._variables.get_text(self._prefix + field + self._ending)

    def is_on(self, field: str) -> bool:
        return bool(self._variables.get_bool(self._prefix + field + self._ending))

    def read_files(self, *fields: str) -> str:
        """Read the files whose paths are in these fields, and return their joined contents."""
        return "\n".join(read_text(Path(name)) for name in map(self.text, fields) if name)


def targets_from_variables(variables: MinioVariables) -> dict[str, TargetFields]:
    """Return the enabled notification targets, keyed by the names that MinIO's ARNs resolve to: `ID`, or `ID-KIND` if
    targets of different kinds share an id.

    Raises Refused (BadConfig) for an invalid value, and OSError for a file that cannot be read.
    """
    found = [
        (suffix.removeprefix("_") or kind.lower(), kind.lower(), read(fields) | {"format": "minio"})
        for kind, read in _TRANSLATOR_BY_KIND.items()
        for suffix in variables.id_suffixes(f"NOTIFY_{kind}_ENABLE")
        if (fields := _TargetVariables(variables, kind, suffix)).is_on("ENABLE")
    ]
    names = [name for name, _, _ in found]
    return {name if names.count(name) == 1 else f"{name}-{kind}": target for name, kind, target in found}


def _webhook_target(fields: _TargetVariables) -> TargetFields:
    return {
        "url": fields.text("ENDPOINT"),
        "secret": fields.text("AUTH_TOKEN"),
        "certificate": fields.read_files("CLIENT_CERT", "CLIENT_KEY"),
    }


def _kafka_target(fields: _TargetVariables) -> TargetFields:
    url = f"{'kafkas' if fields.is_on('TLS') else 'kafka'}://{fields.text('BROKERS')}/{fields.text('TOPIC')}"
    signs_in = fields.is_on("SASL")
    if signs_in and (mechanism := fields.text("SASL_MECHANISM").lower()).startswith("sha"):
        url += f"?sasl=SCRAM-SHA-{mechanism.removeprefix('sha')}"
    return {
        "url": url,
        "user": fields.text("SASL_USERNAME") if signs_in else "",
        "secret": fields.text("SASL_PASSWORD") if signs_in else "",
        "certificate": fields.read_files("CLIENT_TLS_CERT", "CLIENT_TLS_KEY"),
    }


def _nats_target(fields: _TargetVariables) -> TargetFields:
    scheme = "natss" if fields.is_on("TLS") or fields.text("CERT_AUTHORITY") or fields.text("CLIENT_CERT") else "nats"
    # Require acknowledgements for the legacy NATS Streaming too. Its consumers do not receive ordinary NATS messages,
    # and without acknowledgements that loss would go unnoticed.
    query = "" if fields.is_on("JETSTREAM") or fields.is_on("STREAMING") else "?jetstream=off"
    return {
        "url": f"{scheme}://{fields.text('ADDRESS')}/{quote(fields.text('SUBJECT'))}{query}",
        "user": fields.text("USERNAME"),
        "secret": fields.read_files("USER_CREDENTIALS") or fields.text("PASSWORD") or fields.text("TOKEN"),
        "ca": fields.read_files("CERT_AUTHORITY"),
        "certificate": fields.read_files("CLIENT_CERT", "CLIENT_KEY"),
    }


def _amqp_target(fields: _TargetVariables) -> TargetFields:
    exchange, key = fields.text("EXCHANGE"), fields.text("ROUTING_KEY")
    query = {"exchange": exchange, "routing_key": key} if exchange else {"queue": key}
    return {"url": f"{fields.text('URL').partition('?')[0]}?{urlencode(query)}"}


def _redis_target(fields: _TargetVariables) -> TargetFields:
    given = fields.text("FORMAT") or "namespace"
    if (structure := {"namespace": "hash", "access": "list"}.get(given.lower())) is None:
        raise Refused("BadConfig", f"MINIO_NOTIFY_REDIS_FORMAT is {given!r}; it must be namespace or access")
    return {
        "url": f"redis://{fields.text('ADDRESS')}?{urlencode({structure: fields.text('KEY')})}",
        "user": fields.text("USER") if fields.text("PASSWORD") else "",
        "secret": fields.text("PASSWORD"),
    }


_TRANSLATOR_BY_KIND: dict[str, Callable[[_TargetVariables], TargetFields]] = {
    "WEBHOOK": _webhook_target,
    "KAFKA": _kafka_target,
    "NATS": _nats_target,
    "AMQP": _amqp_target,
    "REDIS": _redis_target,
}
