"""The sessions and requests of share consumers. Imported on the first share request."""
