"""The transaction coordinator's pure state machines, which are rebuilt from `__transaction_state`."""
