"""A name server for a container: it forwards to the engine's name server. Its argument is its delay in seconds.

While the file /tmp/unknown exists, it knows no name.
"""

import os
import re
import socket
import socketserver
import sys
import time
from contextlib import suppress
from pathlib import Path


class Forwarder(socketserver.BaseRequestHandler):
    def handle(self):
        query, server = self.request
        due = time.monotonic() + float(sys.argv[1])
        answer = query[:2] + b"\x81\x83" + query[4:]  # NXDOMAIN
        if not os.path.exists("/tmp/unknown"):
            upstream = re.findall(r"nameserver (\S+)", Path("/etc/resolv.conf").read_text())[0]
            with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as client:
                client.settimeout(float(sys.argv[1]))
                client.sendto(query, (upstream, 53))
                answer = client.recv(4096)
        time.sleep(max(0, due - time.monotonic()))
        server.sendto(answer, self.client_address)


if __name__ == "__main__":
    socketserver.ThreadingUDPServer(("", 53), Forwarder).serve_forever()
