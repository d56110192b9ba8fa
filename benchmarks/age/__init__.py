"""Measures the costs of many small segments and objects: `python -m benchmarks.age restore|start|healing`."""
