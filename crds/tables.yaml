# A topic that is written to an Iceberg table, exactly once.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: tables.strandline.io
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    argocd.argoproj.io/sync-wave: "-2"
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: strandline.io
  scope: Namespaced
  names:
    kind: Table
    listKind: TableList
    plural: tables
    singular: table
    shortNames: [sltb]
    categories: [strandline]
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - name: Cluster
          type: string
          jsonPath: .spec.clusterRef.name
        - name: Ready
          type: string
          jsonPath: .status.conditions[?(@.type=="Ready")].status
        - name: Lag
          type: integer
          description: Offsets that are not committed to the table yet. Empty if unknown.
          jsonPath: .status.lag
        - name: Errors
          type: integer
          description: Rows that are partial or failed. Empty if unknown.
          jsonPath: .status.errorRows
        - name: Last-Commit
          type: date
          description: Time of the last commit. An idle topic causes no commits.
          jsonPath: .status.lastCommitTime
        - name: Reason
          type: string
          jsonPath: .status.conditions[?(@.type=="Ready")].reason
        - name: Age
          type: date
          jsonPath: .metadata.creationTimestamp
        - name: Message
          type: string
          priority: 1
          description: Progress, or the reason for waiting (with -o wide).
          jsonPath: .status.conditions[?(@.type=="Ready")].message
        - name: Topic
          type: string
          priority: 1
          jsonPath: .spec.topic
        - name: Table
          type: string
          priority: 1
          jsonPath: .spec.table
      schema:
        openAPIV3Schema:
          description: >-
            A Table appends each committed record of a topic to an Iceberg table exactly once, or stalls and says why.
            Deleting a Table only stops its writer. The author of a Table can use every Secret of its namespace, so do not
            let tenants create Tables in the Cluster's namespace.
          type: object
          required: [spec]
          x-kubernetes-validations:
            - rule: self.metadata.name.matches('^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$')
              fieldPath: .metadata.name
              reason: FieldValueInvalid
              message: >-
                the name of a Table is used in labels and in the name of its pod; it may have at most 40 letters, digits
                and dashes, and must begin with a letter
          properties:
            apiVersion:
              type: string
            kind:
              type: string
            metadata:
              type: object
              properties:
                name:
                  type: string
                  maxLength: 253
            spec:
              description: Which topic to write, how to decode its records, and where the table is.
              type: object
              required: [clusterRef, topic, table]
              x-kubernetes-validations:
                - rule: self.clusterRef == oldSelf.clusterRef
                  fieldPath: .clusterRef
                  reason: FieldValueInvalid
                  message: clusterRef is immutable; delete the Table and create it again for another Cluster
              properties:
                clusterRef:
                  description: The Cluster that has the topic, in the same namespace.
                  type: object
                  required: [name]
                  properties:
                    name:
                      description: Name of the Cluster.
                      type: string
                      minLength: 1
                      maxLength: 40
                topic:
                  description: Name of the topic. The table gets its records from the beginning.
                  type: string
                  minLength: 1
                  maxLength: 249
                  pattern: ^[A-Za-z0-9._-]*$
                source:
                  description: >-
                    How the writer connects to the Cluster, usually with the Secret of a User, whose ACLs and quotas then
                    apply. If unset, it uses a listener without TLS and authentication.
                  type: object
                  required: [secretName]
                  properties:
                    secretName:
                      description: >-
                        A Secret in this namespace with the key client.properties, which includes bootstrap.servers. Its other
                        keys, such as a truststore, are files in /etc/strandline/source. A change takes effect without a new pod.
                      type: string
                      pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                      maxLength: 253
                catalog:
                  description: How the writer connects to the REST catalog and to the table's storage. Required on Kubernetes.
                  type: object
                  required: [secretName]
                  properties:
                    secretName:
                      description: >-
                        A Secret in this namespace with the key catalog.properties, which has pyiceberg's properties, such as
                        uri, warehouse and the credentials. Its other keys are files in /etc/strandline/catalog. A change takes
                        effect without a new pod.
                      type: string
                      pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                      maxLength: 253
                serviceAccount:
                  description: >-
                    The writer's own ServiceAccount, `<name>-table`, through which a cloud provider can grant access to the
                    catalog and the storage without keys. A change replaces the pod.
                  type: object
                  properties:
                    annotations:
                      description: >-
                        Annotations such as eks.amazonaws.com/role-arn, azure.workload.identity/client-id or
                        iam.gke.io/gcp-service-account.
                      type: object
                      maxProperties: 32
                      additionalProperties:
                        type: string
                        maxLength: 2048
                table:
                  description: >-
                    The Iceberg table with its namespace, such as shop.orders. The writer creates both if they are missing.
                    A new name starts a new table from the topic's beginning.
                  type: string
                  maxLength: 1031
                  pattern: ^[A-Za-z0-9_-]{1,128}(\.[A-Za-z0-9_-]{1,128}){1,7}$
                keys:
                  description: How to decode the keys.
                  type: object
                  properties:
                    format:
                      description: The type of the keys. If unset, they are bytes.
                      type: string
                      enum: [bytes, text, int, long, uuid]
                values:
                  description: How to decode the values. A record that cannot be decoded becomes a row with error and raw.
                  type: object
                  x-kubernetes-validations:
                    - rule: "!has(self.format) || !has(self.schemaRegistry)"
                      fieldPath: .format
                      reason: FieldValueInvalid
                      message: set either format or schemaRegistry, because the registry decides the format
                    - rule: "!has(self.format) || self.format != 'json' || has(self.columns)"
                      fieldPath: .columns
                      reason: FieldValueRequired
                      message: "format json needs the JSON's fields in columns, as in [{name: id, type: long}]"
                    - rule: "!has(self.columns) || has(self.schemaRegistry) || (has(self.format) && self.format == 'json')"
                      fieldPath: .columns
                      reason: FieldValueForbidden
                      message: columns needs format json or schemaRegistry; set one of them, or remove columns
                  properties:
                    format:
                      description: The format of values without a registry. If unset, they are bytes.
                      type: string
                      enum: [bytes, text, json]
                    columns:
                      description: The fields of JSON values. With a registry, they replace the types of JSON Schema records.
                      type: array
                      minItems: 1
                      maxItems: 1000
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys: [name]
                      items:
                        type: object
                        required: [name, type]
                        properties:
                          name:
                            description: Name of the field.
                            type: string
                            minLength: 1
                          type:
                            description: >-
                              A type such as long, string, timestamptz, decimal(10, 2), json or
                              `list<struct<sku: string, count: int>>`.
                            type: string
                            minLength: 1
                    schemaRegistry:
                      description: The registry whose Avro, Protobuf and JSON schemas decode the values.
                      type: object
                      required: [url]
                      properties:
                        url:
                          description: The registry's address, without a password.
                          type: string
                          maxLength: 2048
                          pattern: ^https?://[^\s@,?#]+$
                        secretName:
                          description: >-
                            A Secret in this namespace with the key registry.properties, which has basic.auth.user.info and the
                            ssl settings. Its other keys are files in /etc/strandline/schemaregistry.
                          type: string
                          pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                          maxLength: 253
                    onIncompatible:
                      description: >-
                        What happens to records whose type the table's column cannot take. Stall waits for a user, and KeepRaw
                        stores them as partial rows, with the other fields, error and raw.
                      type: string
                      enum: [Stall, KeepRaw]
                      default: Stall
                    ignoreUnknownFields:
                      description: >-
                        Whether to drop the fields that are not declared. By default, such a record becomes a partial row,
                        whose raw has all fields.
                      type: boolean
                    sparkTypes:
                      description: >-
                        Whether new columns get only types that Spark reads, so that a time of day is a string. Existing
                        columns keep their types.
                      type: boolean
                commitInterval:
                  description: >-
                    How long rows wait for a commit, from 1s to 1h. Each commit adds files, which another engine must merge.
                  type: string
                  maxLength: 32
                  pattern: ^([0-9]+(ms|s|m|h))+$
                  default: 10m
                acceptedLosses:
                  description: >-
                    Offsets that the table may lack. Copy them from the message of a stall, so that the writer continues.
                  type: array
                  maxItems: 1000
                  x-kubernetes-list-type: atomic
                  items:
                    type: object
                    required: [partition, firstOffset, lastOffset]
                    x-kubernetes-validations:
                      - rule: self.firstOffset <= self.lastOffset
                        fieldPath: .lastOffset
                        reason: FieldValueInvalid
                        message: lastOffset must not be below firstOffset; both offsets belong to the range
                    properties:
                      partition:
                        description: Number of the partition.
                        type: integer
                        format: int64
                        minimum: 0
                      firstOffset:
                        description: The first offset that the table may lack.
                        type: integer
                        format: int64
                        minimum: 0
                      lastOffset:
                        description: The last offset that the table may lack.
                        type: integer
                        format: int64
                        minimum: 0
            status:
              description: >-
                The progress. The counts, the times and the cause are unset while the writer does not report.
              type: object
              default: {observedGeneration: -1} # Flux would take an object without a status for ready
              properties:
                observedGeneration:
                  description: Generation of spec that this status describes, or -1 before the first reconciliation.
                  type: integer
                  format: int64
                phase:
                  description: Pending, Writing, Waiting, Stalled or Unknown.
                  type: string
                lag:
                  description: Offsets that are not committed to the table, including those that await the next commit.
                  type: integer
                  format: int64
                rows:
                  description: Rows that the Table has committed. Other engines may have deleted some.
                  type: integer
                  format: int64
                errorRows:
                  description: Committed rows that are partial or failed.
                  type: integer
                  format: int64
                partialRows:
                  description: The errorRows that have every field that fits.
                  type: integer
                  format: int64
                failedRows:
                  description: The errorRows whose value could not be decoded.
                  type: integer
                  format: int64
                lastErrorTime:
                  description: Time of the last commit with partial or failed rows.
                  type: string
                  format: date-time
                lastErrorCause:
                  description: The commonest cause in that commit, without the values of records.
                  type: string
                lastCommitTime:
                  description: Time of the last commit. An idle topic causes no commits.
                  type: string
                  format: date-time
                conditions:
                  description: Ready (the writer commits on time), Reconciling, Stalled, and one condition for each problem.
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status, reason, message, lastTransitionTime]
                    properties:
                      type:
                        description: Name of the condition.
                        type: string
                        maxLength: 316
                      status:
                        description: Status of the condition.
                        type: string
                        enum: ["True", "False", Unknown]
                      observedGeneration:
                        description: Generation of spec that the condition describes.
                        type: integer
                        format: int64
                      lastTransitionTime:
                        description: When status last changed.
                        type: string
                        format: date-time
                      reason:
                        description: Machine-readable reason in CamelCase.
                        type: string
                        pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                        maxLength: 1024
                      message:
                        description: Human-readable explanation, with the next step.
                        type: string
                        maxLength: 32768
                writer:
                  description: The writer's last report. It stays when the writer stops, so check observedAt.
                  type: object
                  properties:
                    observedGeneration:
                      description: Generation of spec that the writer uses.
                      type: integer
                      format: int64
                    observedAt:
                      description: When the writer made this report.
                      type: string
                      format: date-time
                    phase:
                      description: The Table's phase at that time.
                      type: string
                    lag:
                      description: Offsets that were not committed at that time.
                      type: integer
                      format: int64
                    rows:
                      description: Rows that were committed at that time.
                      type: integer
                      format: int64
                    errorRows:
                      description: Rows with errors at that time.
                      type: integer
                      format: int64
                    partialRows:
                      description: The errorRows that have every field that fits.
                      type: integer
                      format: int64
                    failedRows:
                      description: The errorRows whose value could not be decoded.
                      type: integer
                      format: int64
                    lastErrorTime:
                      description: Time of the last commit with partial or failed rows.
                      type: string
                      format: date-time
                    lastErrorCause:
                      description: The commonest cause in that commit, without the values of records.
                      type: string
                    lastCommitTime:
                      description: The last commit before that time.
                      type: string
                      format: date-time
                    openTransactions:
                      description: Up to 20 partitions that an open transaction holds back, the oldest transaction first.
                      type: array
                      x-kubernetes-list-type: atomic
                      items:
                        type: object
                        properties:
                          partition:
                            description: Number of the partition.
                            type: integer
                            format: int64
                          firstOffset:
                            description: The transaction's first offset. Later records wait for its end.
                            type: integer
                            format: int64
                    findings:
                      description: The writer's problems. The operator turns these into conditions.
                      type: array
                      x-kubernetes-list-type: atomic
                      items:
                        type: object
                        properties:
                          reason:
                            description: Machine-readable reason in CamelCase.
                            type: string
                          message:
                            description: Explanation, with the next step.
                            type: string
                          severity:
                            description: Stalled (a user must act), Waiting or Note.
                            type: string
