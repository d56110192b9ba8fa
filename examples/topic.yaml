# A small Topic: everything else has a default, such as one partition with three replicas.
# A name that Kubernetes does not allow, such as user_events, goes into spec: topicName: user_events.
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: hello
spec:
  clusterRef:
    name: demo
