"""OpenAPI documents of the REST API and the operator API, made from their routes and types."""
