"""The object store interface, its backends and its wrappers. Start with `object_store`."""
