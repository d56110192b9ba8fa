apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: stock-events
spec:
  clusterRef:
    name: demo
  partitions: 1 # all events in one order
  replicas: 3
  config:
    retention.ms: "-1" # the events are the only copy of the data, so keep them forever
    # These limits are tiny so that old events move to the bucket during the example. Real topics can use the defaults.
    segment.bytes: 1MiB
    local.retention.ms: 1s
