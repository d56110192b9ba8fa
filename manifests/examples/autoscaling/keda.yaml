# The same autoscaler as hpa.yaml, for KEDA. Set the address of your Prometheus, and the namespace in the query.
# The query is tested on Prometheus, but this object has not been run on KEDA.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: elastic
spec:
  scaleTargetRef:
    apiVersion: strandline.io/v1alpha1
    kind: Cluster
    name: elastic
  minReplicaCount: 3 # the largest replication factor; to stop all brokers, suspend the Cluster
  maxReplicaCount: 8
  triggers:
    - type: prometheus
      metricType: AverageValue # the sum is divided by the number of brokers
      metadata:
        serverAddress: http://prometheus-operated.monitoring.svc:9090
        query: sum(rate(strandline_event_loop_busy_seconds_total{namespace="default", pod=~"elastic-broker-[0-9]+"}[5m]))
        threshold: "0.5"
        ignoreNullValues: "false" # missing metrics must not look like an idle cluster
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleUp:
          stabilizationWindowSeconds: 300
          policies: [{type: Pods, value: 1, periodSeconds: 600}]
        scaleDown:
          stabilizationWindowSeconds: 3600
          policies: [{type: Pods, value: 1, periodSeconds: 1800}]
