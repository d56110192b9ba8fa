# A cluster that can return to an earlier time, and a nightly check that it could (docs/guides/undo.md).
# The bucket needs versioning. Both Secrets have AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
apiVersion: strandline.io/v1alpha1
kind: Cluster
metadata:
  name: versioned
spec:
  replicas: 3
  tiering:
    bucket: my-records
    prefix: versioned
    region: eu-central-1
    credentialsSecret:
      name: bucket-keys
---
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: receipts
spec:
  clusterRef:
    name: versioned
  partitions: 6
  replicas: 3
---
# The Job fails if versioning is off, or if a restore as of an hour ago would lack its restore point or an object.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: verify-backup
spec:
  schedule: "17 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 1
      activeDeadlineSeconds: 21600
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          containers:
            - name: verify
              image: strandline:0.8.0 # replace it with the brokers' image
              # --deep also reads every record. --cluster=ID leaves out other clusters under the prefix.
              command: [strandline, tier, verify, --as-of=1h]
              env:
                - name: STRANDLINE_TIERING_BUCKET
                  value: s3://my-records/versioned
                - name: STRANDLINE_TIERING_REGION
                  value: eu-central-1
              envFrom:
                - secretRef:
                    name: bucket-read-keys # the check never writes
              resources:
                requests: {cpu: 100m, memory: 256Mi}
                limits: {memory: 1Gi}
              securityContext:
                runAsNonRoot: true
                runAsUser: 10001 # omit on OpenShift
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
                seccompProfile: {type: RuntimeDefault}
