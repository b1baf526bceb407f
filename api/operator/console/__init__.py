"""The web console on the operator port: its static files, and a gate from browsers to the APIs of this process."""
