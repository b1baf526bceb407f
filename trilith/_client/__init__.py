"""The blocking client of the REST API, which both `trilith.Client` and the commands use."""
