"""The layers of a broker, from the bottom: `base`, `storage`, `replicas` and `serving`. `watches` monitors them.

Each module has a function that creates the layer's parts from the layers below, connects them, and returns them. A layer
reaches the ones above it only through the callbacks that this function takes. `server.broker` decides when each layer is
created, started and stopped.
"""
