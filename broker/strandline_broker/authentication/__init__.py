"""Authentication of clients and of other brokers: SASL listeners, token issuers and TLS between brokers.

The mechanisms themselves are pure state machines in `strandline_broker.security`. This package connects them to sockets,
threads and the cluster store.
"""
