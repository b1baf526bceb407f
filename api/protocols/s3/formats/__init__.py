"""Formats of single S3 features: XML documents, headers and form bodies."""
