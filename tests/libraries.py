"""A pytest plugin that spares the libraries some work that each cluster or client of the tests would repeat."""

import gc
from functools import cache

import botocore.session
import structlog
from werkzeug.routing import Map, Rule

_compile_builder, _add, _update = Rule._compile_builder, Map.add, Map.update


def _compile_builder_at_first_use(_rule: Rule, append_unknown: bool = True):
    """Werkzeug compiles two functions for each route, which only `url_for` calls."""
    return lambda rule, *values, **named: _compile_builder(rule, append_unknown)(rule, *values, **named)


def _add_later(routes: Map, rule: Rule) -> None:
    """Most tests use no route of Quart. Werkzeug calls `update` before it matches or lists the routes."""
    vars(routes).setdefault("waiting", []).append(rule)


def _add_and_update(routes: Map) -> None:
    for rule in vars(routes).pop("waiting", ()):
        _add(routes, rule)
    _update(routes)


def pytest_configure() -> None:
    gc.set_threshold(500_000)  # until the tests are collected: imports leave little garbage
    Rule._compile_builder = _compile_builder_at_first_use
    Map.add, Map.update = _add_later, _add_and_update
    botocore.session.create_loader = cache(botocore.session.create_loader)  # a loader parses each service's model once
    # The default formatter highlights the source and the variables of each frame.
    structlog.dev.ConsoleRenderer.get_active().exception_formatter = structlog.dev.plain_traceback
