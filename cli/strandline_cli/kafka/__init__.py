"""Strandline's own Kafka client, for the copier, exports and the admin requests that librdkafka lacks.

    reads ──▶ topic_router ──▶ router ──▶ connections ──▶ endpoint, security

librdkafka cannot return raw batches or run on virtual time, so this client uses the broker's codec and the stream, TLS
and SCRAM code of replication. It takes the same settings as librdkafka.
"""
