"""One broker, assembled from its components: start-up, registration, storage health and shutdown."""
