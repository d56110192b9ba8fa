"""Writes a topic to an Iceberg table, exactly once. `writer.write_table` is the entry point."""
