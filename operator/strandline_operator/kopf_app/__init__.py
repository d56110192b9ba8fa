"""The operator process in Kubernetes.

Only `handlers` imports Kopf. For each Cluster, `application` runs the controllers, the loop that reconciles the Cluster's
Kubernetes objects (`resources`), and the watch of its pods.
"""
