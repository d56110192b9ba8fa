"""A `Cluster.spec.pod` that uses every merged field and needs no permission."""

FULL_POD = {
    "sidecars": [
        {
            "name": "exporter",
            "image": "example.org/exporter:1",
            "args": ["--port", "9404"],
            "ports": [{"name": "exporter", "containerPort": 9404}],
            "resources": {"requests": {"cpu": "0.05", "memory": "1024Mi"}},
            "livenessProbe": {"httpGet": {"path": "/", "port": 9404}},
            "volumeMounts": [{"name": "data", "mountPath": "/data", "readOnly": True}],
        }
    ],
    "initContainers": [
        {
            "name": "prepare",
            "image": "example.org/prepare:1",
            "volumeMounts": [{"name": "extra", "mountPath": "/out"}],
        },
        {"name": "proxy", "image": "example.org/proxy:1", "restartPolicy": "Always"},
    ],
    "env": [
        {"name": "HTTPS_PROXY", "value": "http://proxy.example.org:3128"},
        {"name": "POD_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
    ],
    "volumes": [{"name": "extra", "emptyDir": {}}],
    "volumeMounts": [{"name": "extra", "mountPath": "/etc/strandline-extra"}],
    "securityContext": {
        "runAsUser": 2000,
        "fsGroup": 3000,
        "sysctls": [{"name": "net.ipv4.tcp_keepalive_time", "value": "60"}],
    },
    "containerSecurityContext": {"seLinuxOptions": {"level": "s0:c1,c2"}},
    "topologySpreadConstraints": [
        {"topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "DoNotSchedule", "maxSkew": 1}
    ],
    "imagePullSecrets": [{"name": "registry"}],
}
