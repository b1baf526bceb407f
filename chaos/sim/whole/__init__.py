"""Runs the entire real product on simulated machines, with faults and checks. Only its own `__main__` may import this
package."""
