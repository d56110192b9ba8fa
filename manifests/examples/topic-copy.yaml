# Brings one topic back from the bucket into a running cluster (docs/guides/undo.md). Set the arguments, and create the Job
# in the Cluster's namespace with `kubectl create -f`. The log of its pod has the plan and the progress.
apiVersion: batch/v1
kind: Job
metadata:
  generateName: topic-copy-
spec:
  backoffLimit: 3 # each new pod continues the copy
  ttlSecondsAfterFinished: 86400
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      containers:
        - name: copy
          image: strandline:0.8.0 # replace it with the brokers' image
          command: [strandline, topics, copy]
          args:
            - orders
            - orders-restored
            - --bucket=s3://my-records/demo
            - --as-of=2026-12-28T16:13:18Z
            - --group=billing=billing-restored
          env:
            - name: STRANDLINE_TIERING_REGION
              value: eu-central-1
            - name: STRANDLINE_PROPERTIES # the cluster's address and the user's password
              value: /etc/strandline/client/client.properties
          envFrom:
            - secretRef:
                name: bucket-read-keys # AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; the copy never writes to the bucket
          resources:
            # /tmp needs the size of the topic, or twice that if it is compacted, and up to 8 GiB for data in transit.
            requests: {cpu: 500m, memory: 1Gi, ephemeral-storage: 9Gi}
            limits: {memory: 2Gi, ephemeral-storage: 50Gi}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001 # omit on OpenShift
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts:
            - name: client
              mountPath: /etc/strandline/client
              readOnly: true
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: client
          secret:
            secretName: demo-admin
        - name: tmp
          emptyDir: {} # if the node's disk is too small, use a generic ephemeral volume and set fsGroup
