# Restores the cluster of verified-backup.yaml every night, compares it with its bucket, and removes the copy
# (docs/guides/drill.md). The Secret has AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Those keys need only read access to
# my-records, and full access to my-drills, which should have neither versioning nor replication.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: strandline-drill # the alert StrandlineDrillOverdue selects the names that begin like this
spec:
  schedule: "47 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 1
      activeDeadlineSeconds: 43200
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          terminationGracePeriodSeconds: 300 # to remove the copy after SIGTERM
          containers:
            - name: drill
              image: strandline:0.8.0 # replace it with the brokers' image
              # --topic=NAME limits the drill. --cluster=ID chooses among several clusters under the prefix.
              command: [strandline, tier, drill]
              # Without this option the copy goes to /tmp, and the keys need no write access at all.
              args: ["--scratch=s3://my-drills"]
              env:
                - name: STRANDLINE_TIERING_BUCKET
                  value: s3://my-records/versioned # the Cluster's tiering.bucket and tiering.prefix
                - name: STRANDLINE_TIERING_REGION
                  value: eu-central-1
                # - name: STRANDLINE_TIERING_ENDPOINT_URL # for a server outside AWS
                #   value: https://s3.example.org
              envFrom:
                - secretRef:
                    name: bucket-drill-keys
              resources:
                # /tmp needs up to 4 GiB for segments in transit, 4 GiB for tails, and later the size of the compacted topics.
                # GKE Autopilot lowers the limit to the request, and allows at most 10 GiB.
                requests: {cpu: 500m, memory: 1Gi, ephemeral-storage: 9Gi}
                limits: {memory: 2Gi, ephemeral-storage: 20Gi}
              terminationMessagePolicy: FallbackToLogsOnError
              securityContext:
                runAsNonRoot: true
                runAsUser: 10001 # omit on OpenShift
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
                seccompProfile: {type: RuntimeDefault}
              volumeMounts:
                - name: tmp
                  mountPath: /tmp
          volumes:
            - name: tmp
              emptyDir: {} # if the node's disk is too small, use a generic ephemeral volume and set fsGroup
