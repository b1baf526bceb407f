"""All that clients and operators use: the API process, the steward and the `trilith` command."""
