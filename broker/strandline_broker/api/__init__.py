"""The Kafka request layer: dispatch, authorization, quotas and one handler per API key."""
