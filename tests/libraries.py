"""A pytest plugin that spares the libraries some work that each cluster or client of the tests would repeat."""

import gc
from functools import cache

import botocore.session
import structlog
from hypothesis.internal.conjecture import providers
from werkzeug.routing import Rule

_compile_builder = Rule._compile_builder


def _compile_builder_at_first_use(_rule: Rule, append_unknown: bool = True):
    """Werkzeug compiles two functions for each route, which only `url_for` calls."""
    return lambda rule, *values, **named: _compile_builder(rule, append_unknown)(rule, *values, **named)


def pytest_configure() -> None:
    # Hypothesis would parse all imported modules to draw from their constants, so its examples would depend on those.
    providers._get_local_constants = providers.Constants
    gc.set_threshold(500_000)  # until the tests are collected: imports leave little garbage
    Rule._compile_builder = _compile_builder_at_first_use
    botocore.session.create_loader = cache(botocore.session.create_loader)  # a loader parses each service's model once
    # The default formatter highlights the source and the variables of each frame.
    structlog.dev.ConsoleRenderer.get_active().exception_formatter = structlog.dev.plain_traceback
