"""The mutants by the module that defines them."""

from chaos.sim.mutants import search


def mutants_of(module):
    found = [one for one in search.named([]) if one.faulty.__module__ == f"chaos.sim.mutants.{module}"]
    assert found, f"{module} has no mutants"
    return found
