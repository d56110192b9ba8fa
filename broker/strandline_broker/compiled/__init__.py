"""Compiles the parts of the broker that run for every request, and reports which form is installed."""
