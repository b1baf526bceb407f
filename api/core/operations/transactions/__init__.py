"""Transactions: operations on several objects that take effect together or not at all. A rename is a transaction with
one step."""
