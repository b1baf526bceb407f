"""Translates the variables `MINIO_NOTIFY_KIND_FIELD[_ID]` into notification targets."""

from collections.abc import Callable
from pathlib import Path
from urllib.parse import quote, urlencode

from api.operator.minio.config.variables import Variables
from cluster.errors import Refused
from cluster.typed_files import read_text

type Target = dict[str, str]
"""A target's fields, as the operator API accepts them."""


class _Fields:
    """Reads the `MINIO_NOTIFY_*` variables of one target."""

    def __init__(self, variables: Variables, kind: str, ending: str) -> None:
        self._variables, self._prefix, self._ending = variables, f"NOTIFY_{kind}_", ending

    def text(self, field: str) -> str:
        return self._variables.text(self._prefix + field + self._ending)

    def is_on(self, field: str) -> bool:
        return bool(self._variables.switch(self._prefix + field + self._ending))

    def files(self, *fields: str) -> str:
        """Read the files whose paths are in these fields, and return their joined contents."""
        return "\n".join(read_text(Path(name)) for name in map(self.text, fields) if name)


def given_targets(variables: Variables) -> dict[str, Target]:
    """Return the enabled targets, keyed by the names that MinIO's ARNs resolve to: `ID`, or `ID-KIND` if kinds share an
    id.

    Raises Refused (BadConfig) for an invalid value, and OSError for a file that cannot be read.
    """
    found = [
        (ending.removeprefix("_") or kind.lower(), kind.lower(), read(fields) | {"format": "minio"})
        for kind, read in _KINDS.items()
        for ending in variables.endings(f"NOTIFY_{kind}_ENABLE")
        if (fields := _Fields(variables, kind, ending)).is_on("ENABLE")
    ]
    names = [name for name, _, _ in found]
    return {name if names.count(name) == 1 else f"{name}-{kind}": target for name, kind, target in found}


def _webhook(fields: _Fields) -> Target:
    return {
        "url": fields.text("ENDPOINT"),
        "secret": fields.text("AUTH_TOKEN"),
        "certificate": fields.files("CLIENT_CERT", "CLIENT_KEY"),
    }


def _kafka(fields: _Fields) -> Target:
    url = f"{'kafkas' if fields.is_on('TLS') else 'kafka'}://{fields.text('BROKERS')}/{fields.text('TOPIC')}"
    signs_in = fields.is_on("SASL")
    if signs_in and (mechanism := fields.text("SASL_MECHANISM").lower()).startswith("sha"):
        url += f"?sasl=SCRAM-SHA-{mechanism.removeprefix('sha')}"
    return {
        "url": url,
        "user": fields.text("SASL_USERNAME") if signs_in else "",
        "secret": fields.text("SASL_PASSWORD") if signs_in else "",
        "certificate": fields.files("CLIENT_TLS_CERT", "CLIENT_TLS_KEY"),
    }


def _nats(fields: _Fields) -> Target:
    scheme = "natss" if fields.is_on("TLS") or fields.text("CERT_AUTHORITY") or fields.text("CLIENT_CERT") else "nats"
    # Require acknowledgements for the legacy NATS Streaming too, because its consumers would silently miss a plain
    # message.
    query = "" if fields.is_on("JETSTREAM") or fields.is_on("STREAMING") else "?jetstream=off"
    return {
        "url": f"{scheme}://{fields.text('ADDRESS')}/{quote(fields.text('SUBJECT'))}{query}",
        "user": fields.text("USERNAME"),
        "secret": fields.files("USER_CREDENTIALS") or fields.text("PASSWORD") or fields.text("TOKEN"),
        "ca": fields.files("CERT_AUTHORITY"),
        "certificate": fields.files("CLIENT_CERT", "CLIENT_KEY"),
    }


def _amqp(fields: _Fields) -> Target:
    exchange, key = fields.text("EXCHANGE"), fields.text("ROUTING_KEY")
    query = {"exchange": exchange, "routing_key": key} if exchange else {"queue": key}
    return {"url": f"{fields.text('URL').partition('?')[0]}?{urlencode(query)}"}


def _redis(fields: _Fields) -> Target:
    given = fields.text("FORMAT") or "namespace"
    if (structure := {"namespace": "hash", "access": "list"}.get(given.lower())) is None:
        raise Refused("BadConfig", f"MINIO_NOTIFY_REDIS_FORMAT is {given!r}; it must be namespace or access")
    return {
        "url": f"redis://{fields.text('ADDRESS')}?{urlencode({structure: fields.text('KEY')})}",
        "user": fields.text("USER") if fields.text("PASSWORD") else "",
        "secret": fields.text("PASSWORD"),
    }


_KINDS: dict[str, Callable[[_Fields], Target]] = {
    "WEBHOOK": _webhook,
    "KAFKA": _kafka,
    "NATS": _nats,
    "AMQP": _amqp,
    "REDIS": _redis,
}
