"""What is wrong with a policy document, as the modules that compile its elements report it."""


class PolicyFault(ValueError):
    """The reason why an element is refused. `document.parse` adds the place and turns it into Refused."""


class PrincipalFault(PolicyFault):
    """A fault of `Principal` or `NotPrincipal`."""


def shown(value: object) -> str:
    """A JSON value for a message. Strings are quoted and cut, because clients choose them."""
    match value:
        case str():
            return repr(str(value)) if len(value) <= 100 else f"{value[:100]!r}..."
        case bool() | None:
            return {True: "true", False: "false", None: "null"}[value]
        case _:
            return "a list" if isinstance(value, list) else "an object"
