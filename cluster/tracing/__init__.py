"""Traces of requests through all processes, for OpenTelemetry."""
