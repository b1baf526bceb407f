"""The errors that the modules raise while they compile the elements of a policy document."""


class PolicyFault(ValueError):
    """An invalid element in a policy. `document.parse` adds the statement's number to the message, and converts the
    error to Refused."""


class PrincipalFault(PolicyFault):
    """An invalid `Principal` or `NotPrincipal` element."""


def format_json_value(value: object) -> str:
    """Format a JSON value for an error message. Strings are quoted and truncated, because clients control them."""
    match value:
        case str():
            return repr(str(value)) if len(value) <= 100 else f"{value[:100]!r}..."
        case bool() | None:
            return {True: "true", False: "false", None: "null"}[value]
        case _:
            return "a list" if isinstance(value, list) else "an object"
