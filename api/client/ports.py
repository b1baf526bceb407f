"""Finds the operator port for a command."""

from api.client.endpoint import find_connection_settings, find_remote_connection_settings
from trilith._client.ports import find_settings_for_port
from trilith._client.settings import ConnectionSettings


def find_operator_port_settings(directory: str | None, endpoint: str | None) -> ConnectionSettings:
    """Return the connection settings for the operator port, given a command's `--dir` and `--endpoint`.

    Raises the errors of `find_connection_settings` and `find_settings_for_port`.
    """
    return find_remote_operator_settings(directory, endpoint) or find_connection_settings(
        directory, None, operator=True
    )


def find_remote_operator_settings(directory: str | None, endpoint: str | None) -> ConnectionSettings | None:
    """Return the connection settings for a remote operator port, or None if the command should use a local folder."""
    remote = find_remote_connection_settings(directory, endpoint, operator=True)
    return None if remote is None else find_settings_for_port(remote, "operator")
