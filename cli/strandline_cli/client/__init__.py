"""Access to any cluster as a Kafka client, shared by the commands and the console."""
