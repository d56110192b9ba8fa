"""What a broker reports about itself and the cluster: the HTTP port, metrics, consumer lag and the status page."""
