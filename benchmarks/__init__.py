"""Benchmarks of Strandline, alone and beside Apache Kafka. docs/benchmarks.md is generated from their results.

`run` measures the modules of `experiments` and records the values in `results.json`. `page` turns that file into
Markdown and charts. The remaining modules start brokers and generate load; `tests/foreign` shares them. The product never
imports this package.
"""
