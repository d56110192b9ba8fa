"""Typed queries and changes through Kafka's admin API, shared by the commands and the console.

The functions block, print nothing, work against any Kafka cluster, and raise ClickException.
"""
