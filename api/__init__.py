"""The API process, the steward, the supervisor of a host, and the `trilith` command.

Each folder imports only the folders before it: runtime, core, protocols, client, steward, operator, edge, host,
migration, cli. The modules in this folder compose the API process. docs/internals/architecture.md describes them all.
"""
