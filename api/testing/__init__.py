"""The server of the pytest plugin (`pytest_trilith.py`): all roles in one process, and an empty store for each test."""
