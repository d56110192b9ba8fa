# Keeps the brokers' event loops busy for half of the time on average. It needs a custom metrics API that serves the rate
# of strandline_event_loop_busy_seconds_total for each pod. For prometheus-adapter, the rule is:
#
#   - seriesQuery: strandline_event_loop_busy_seconds_total
#     resources: {overrides: {namespace: {resource: namespace}, pod: {resource: pod}}}
#     name: {as: strandline_event_loop_busy}
#     metricsQuery: sum by (<<.GroupBy>>) (rate(<<.Series>>{<<.LabelMatchers>>}[5m]))
#
# Do not scale on CPU utilization. It is relative to the CPU request, and CPU time stops rising long before a broker is full.
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: elastic
spec:
  scaleTargetRef:
    apiVersion: strandline.io/v1alpha1
    kind: Cluster
    name: elastic
  minReplicas: 3 # the largest replication factor
  maxReplicas: 8
  metrics:
    - type: Pods
      pods:
        metric:
          name: strandline_event_loop_busy
        target:
          type: AverageValue
          averageValue: 500m
  # Every step copies partitions, which is load too. The windows keep that load from causing the next step.
  behavior:
    scaleUp:
      stabilizationWindowSeconds: 300
      policies: [{type: Pods, value: 1, periodSeconds: 600}]
    scaleDown:
      stabilizationWindowSeconds: 3600
      policies: [{type: Pods, value: 1, periodSeconds: 1800}]
