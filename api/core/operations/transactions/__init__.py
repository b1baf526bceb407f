"""Transactions: operations on several objects that happen together or not at all. A rename is one with one step."""
