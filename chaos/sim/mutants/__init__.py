"""Mutants: deliberately planted bugs, each of which removes one rule of the product. A simulator must find each of
them."""
