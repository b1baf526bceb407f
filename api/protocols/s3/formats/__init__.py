"""Parsers and writers for the XML documents, headers and form bodies of individual S3 features."""
