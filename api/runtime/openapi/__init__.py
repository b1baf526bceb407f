"""Generates the OpenAPI documents of the REST API and the operator API from their routes and types."""
