"""The whole real product on simulated machines, with faults and checks. Only its own `__main__` may import this."""
