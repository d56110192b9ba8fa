# Runs `strandline perf` against the Cluster of examples/production.yaml (docs/guides/sizing.md).
# Create it in a namespace that has a User's Secret, and that the Cluster's networkPolicy.clients admits.
apiVersion: batch/v1
kind: Job
metadata:
  name: perf
spec:
  backoffLimit: 0 # a missed latency is a result, so the load is not repeated
  activeDeadlineSeconds: 3600
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 90 # time to delete the topic on a slow cluster
      affinity:
        podAntiAffinity: # the load should not compete with a broker for CPU
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                namespaceSelector: {}
                labelSelector:
                  matchLabels: {app.kubernetes.io/component: broker}
      containers:
        - name: perf
          image: strandline:0.8.0 # CHANGE to the brokers' image
          args:
            - perf
            - --properties=/etc/kafka/client.properties
            - --rate=2000 # CHANGE to your load, or remove it to search for the highest rate
            - --producers=10
          resources:
            requests: {cpu: "1", memory: 512Mi}
            limits: {memory: 1Gi} # a CPU limit would add latency
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001 # omit on OpenShift
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts:
            - {name: user, mountPath: /etc/kafka, readOnly: true}
            - {name: tmp, mountPath: /tmp} # the clients load certificates through temporary files
      volumes:
        - name: user
          secret: {secretName: admin} # with a tenant's User, also add an argument such as --prefix=shop.
        - name: tmp
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
