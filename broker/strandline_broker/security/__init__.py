"""SASL mechanisms, credentials, ACLs and quotas, as pure functions and state machines."""
