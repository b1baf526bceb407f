"""Administration of a running cluster: the operator API with status and metrics, the console, and alerts."""
