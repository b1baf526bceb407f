"""Delays the IP packets between the hosts of `chaos.harness.namespaces`, even on a kernel without netem.

Each host routes to the other hosts through a TUN device, and a thread forwards the packets after a delay. TCP itself
therefore experiences the delay, which a proxy would hide from it. With segmentation offload a packet has up to 64 KiB,
so the thread needs little CPU time. Source: the kernel's `Documentation/networking/tuntap.rst` and `linux/if_tun.h`.
"""

import fcntl
import os
import select
import socket
import struct
import threading
import time
from collections import deque
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

from chaos.harness.namespaces import host_address, in_host_namespace, run_ip_command

_DEVICE = "delayed"
_TUNSETIFF = 0x400454CA
_TUNSETOFFLOAD = 0x400454D0
_FLAGS = 0x5001  # IFF_TUN, IFF_NO_PI, IFF_VNET_HDR
_OFFLOADS = 0x3  # TUN_F_CSUM, TUN_F_TSO4
_DESTINATION = slice(26, 30)  # destination address in the IPv4 header, after the 10-byte offload header
_PACKET_BYTES_MAX = 66_000
_IDLE_S = 0.1


@contextmanager
def added_network_delay(hosts: Collection[int], round_trip_s: float) -> Iterator[None]:
    """Add `round_trip_s` to each round trip between the hosts while the context is active. Existing connections stay
    open."""
    with ExitStack() as stack:
        devices: dict[bytes, int] = {}
        for host in hosts:
            with in_host_namespace(host):
                device = devices[socket.inet_aton(host_address(host))] = os.open("/dev/net/tun", os.O_RDWR)
                stack.callback(os.close, device)
                fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", _DEVICE.encode(), _FLAGS))
                fcntl.ioctl(device, _TUNSETOFFLOAD, _OFFLOADS)
                run_ip_command("link", "set", _DEVICE, "txqueuelen", "10000", "up")
                for other in set(hosts) - {host}:
                    run_ip_command("address", "add", host_address(host), "peer", host_address(other), "dev", _DEVICE)
        stop = threading.Event()
        forwarding = stack.enter_context(ThreadPoolExecutor()).submit(_forward_packets, devices, round_trip_s / 2, stop)
        stack.callback(forwarding.result)
        stack.callback(stop.set)
        yield


def _forward_packets(devices: dict[bytes, int], delay_s: float, stop: threading.Event) -> None:
    packets: deque[tuple[float, bytes]] = deque()
    while not stop.is_set():
        wait_s = max(0.0, packets[0][0] - time.monotonic()) if packets else _IDLE_S
        for device in select.select(devices.values(), (), (), wait_s)[0]:
            packets.append((time.monotonic() + delay_s, os.read(device, _PACKET_BYTES_MAX)))
        while packets and packets[0][0] <= time.monotonic():
            packet = packets.popleft()[1]
            if packet[_DESTINATION] in devices:
                os.write(devices[packet[_DESTINATION]], packet)
