"""The server behind the pytest plugin (`pytest_trilith.py`). It runs all roles in one process, and provides an empty
store for each test."""
