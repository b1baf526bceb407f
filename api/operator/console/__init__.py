"""The web console on the operator port: its static files, and a gateway that forwards browser requests to the APIs of
this process."""
