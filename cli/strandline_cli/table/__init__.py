"""Writes a topic to an Iceberg table, exactly once (docs/design/tables.md). `writer.write_table` is the entry point.

    follower ──▶ backlog ──▶ converter ──▶ data_files ──▶ commit ──▶ iceberg_table
    history                  values                       snapshots  catalog
                             schema                       expiry     storage
                                                          retention

The first row uses the modules below it. Call `extras.require_iceberg` before importing any module except `access`.
"""
