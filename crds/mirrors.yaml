# A continuous copy of topics from another cluster, with the same offsets.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: mirrors.strandline.io
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    argocd.argoproj.io/sync-wave: "-2"
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: strandline.io
  scope: Namespaced
  names:
    kind: Mirror
    listKind: MirrorList
    plural: mirrors
    singular: mirror
    shortNames: [slm]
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
        - name: Phase
          type: string
          description: Pending, Copying, Following, Stalled, Promoting, Promoted or Unknown.
          jsonPath: .status.phase
        - name: Topics
          type: integer
          description: Number of selected topics.
          jsonPath: .status.topics
        - name: Lag
          type: integer
          description: Offsets that are not copied yet. Empty if unknown.
          jsonPath: .status.lag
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
      schema:
        openAPIV3Schema:
          description: >-
            A Mirror copies topics from Apache Kafka or Strandline into a Cluster, with the same offsets. The copies
            reject producers until they are promoted. Deleting a Mirror only stops the copy. The author of a Mirror can
            use every Secret of its namespace, so do not let tenants create Mirrors in the Cluster's namespace.
          type: object
          required: [spec]
          x-kubernetes-validations:
            - rule: self.metadata.name.matches('^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$')
              fieldPath: .metadata.name
              reason: FieldValueInvalid
              message: >-
                the name of a Mirror is used in labels and in the name of its pod; it may have at most 40 letters, digits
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
              description: What to copy, and what to promote.
              type: object
              required: [clusterRef, topics]
              x-kubernetes-validations:
                - rule: self.clusterRef == oldSelf.clusterRef
                  fieldPath: .clusterRef
                  reason: FieldValueInvalid
                  message: clusterRef is immutable; create another Mirror for another Cluster
                - rule: "!has(self.source) || !has(self.target) || self.source.secretName != self.target.secretName"
                  fieldPath: .target
                  reason: FieldValueInvalid
                  message: source and target name the same Secret; target needs the Secret of a User of this Cluster
              properties:
                clusterRef:
                  description: The Cluster that receives the copies, in the same namespace.
                  type: object
                  required: [name]
                  properties:
                    name:
                      description: Name of the Cluster.
                      type: string
                      minLength: 1
                      maxLength: 40
                source:
                  description: >-
                    How the copier connects to the source, which it never changes. Required on Kubernetes.
                  type: object
                  required: [secretName]
                  properties:
                    secretName:
                      description: >-
                        A Secret in this namespace with the key client.properties, which includes bootstrap.servers. Its other
                        keys, such as a truststore, are files in /etc/strandline/source. A change takes effect without a restart.
                      type: string
                      pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                      maxLength: 253
                target:
                  description: >-
                    How the copier connects to this Cluster, usually with the Secret of a User. The copier can do only
                    what that User may do. If unset, it uses a listener without TLS and authentication.
                  type: object
                  required: [secretName]
                  properties:
                    secretName:
                      description: >-
                        A Secret in this namespace with the key client.properties, which includes bootstrap.servers. Its other
                        keys, such as a truststore, are files in /etc/strandline/target. A change takes effect without a restart.
                      type: string
                      pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                      maxLength: 253
                topics:
                  description: >-
                    The topics to copy, including those that are created later.
                  type: array
                  minItems: 1
                  maxItems: 1000
                  x-kubernetes-list-type: atomic
                  items:
                    type: object
                    x-kubernetes-validations:
                      - rule: has(self.name) != has(self.prefix)
                        reason: FieldValueInvalid
                        message: each entry needs either name or prefix; use two entries for both
                    properties:
                      name:
                        description: Name of one topic.
                        type: string
                        minLength: 1
                        maxLength: 249
                        pattern: ^[A-Za-z0-9._-]*$
                      prefix:
                        description: Selects all topics whose names begin with this text. It is not a pattern, and "" selects all.
                        type: string
                        maxLength: 249
                        pattern: ^[A-Za-z0-9._-]*$
                groups:
                  description: >-
                    The consumer groups and share groups whose offsets are copied.
                  type: array
                  maxItems: 1000
                  x-kubernetes-list-type: atomic
                  items:
                    type: object
                    x-kubernetes-validations:
                      - rule: has(self.name) != has(self.prefix)
                        reason: FieldValueInvalid
                        message: each entry needs either name or prefix; use two entries for both
                    properties:
                      name:
                        description: Name of one group.
                        type: string
                        minLength: 1
                        maxLength: 255
                      prefix:
                        description: Selects all groups whose names begin with this text. It is not a pattern, and "" selects all.
                        type: string
                        maxLength: 255
                acls:
                  description: >-
                    Copy the ACLs of the selected topics and groups. This needs Alter on the cluster, and a Cluster with
                    kafkaAdmin All.
                  type: boolean
                  default: false
                promote:
                  description: >-
                    The topics to make writable, as soon as they are complete and the source is no longer written. A
                    promotion is permanent, even if its entry is removed.
                  type: array
                  maxItems: 1000
                  x-kubernetes-list-type: atomic
                  items:
                    type: object
                    x-kubernetes-validations:
                      - rule: has(self.name) != has(self.prefix)
                        reason: FieldValueInvalid
                        message: each entry needs either name or prefix; use two entries for both
                    properties:
                      name:
                        description: Name of one topic.
                        type: string
                        minLength: 1
                        maxLength: 249
                        pattern: ^[A-Za-z0-9._-]*$
                      prefix:
                        description: Selects all topics whose names begin with this text. It is not a pattern, and "" selects all.
                        type: string
                        maxLength: 249
                        pattern: ^[A-Za-z0-9._-]*$
                      force:
                        description: >-
                          Promote at once, for example because the source is lost. Records that are not copied yet are given
                          up, and open transactions are aborted.
                        type: boolean
                        default: false
            status:
              description: The progress. The fields topics, lag and lagSeconds are unset while the copier does not report.
              type: object
              default: {observedGeneration: -1} # Flux would take an object without a status for ready
              properties:
                observedGeneration:
                  description: Generation of spec that this status describes, or -1 before the first reconciliation.
                  type: integer
                  format: int64
                phase:
                  description: Pending, Copying, Following, Stalled, Promoting, Promoted or Unknown.
                  type: string
                topics:
                  description: Number of selected topics.
                  type: integer
                  format: int64
                lag:
                  description: Offsets that are not copied yet, in topics that are not promoted. Unset if unknown.
                  type: integer
                  format: int64
                lagSeconds:
                  description: Every record that the source had this many seconds ago is copied. Unset if unknown.
                  type: integer
                  format: int64
                conditions:
                  description: Ready (caught up or promoted), Reconciling, Stalled, and one condition for each problem.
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
                copier:
                  description: The copier's last report. It stays when the copier stops, so check observedAt.
                  type: object
                  properties:
                    observedGeneration:
                      description: Generation of spec that the copier uses.
                      type: integer
                      format: int64
                    observedAt:
                      description: When the copier made this report.
                      type: string
                      format: date-time
                    phase:
                      description: The Mirror's phase at that time.
                      type: string
                    lag:
                      description: Offsets that were not copied at that time.
                      type: integer
                      format: int64
                    lagSeconds:
                      description: The Mirror's lagSeconds at that time.
                      type: integer
                      format: int64
                    topicCount:
                      description: Number of selected topics.
                      type: integer
                      format: int64
                    promotedTopics:
                      description: Number of promoted topics.
                      type: integer
                      format: int64
                    promotedNames:
                      description: Topics that this Mirror has promoted. Its copier never creates them again, even after you delete them.
                      type: array
                      x-kubernetes-list-type: atomic
                      items:
                        type: string
                    pendingPromotions:
                      description: Number of topics that spec.promote selects and that are not promoted yet.
                      type: integer
                      format: int64
                    omittedTopics:
                      description: Number of topics that do not fit into this report.
                      type: integer
                      format: int64
                    copiedBytes:
                      description: Bytes copied since the copier started.
                      type: integer
                      format: int64
                    groups:
                      description: Number of groups whose offsets are copied.
                      type: integer
                      format: int64
                    groupsAhead:
                      description: Groups with a higher offset in this Cluster than in the source. They are never moved back.
                      type: array
                      x-kubernetes-list-type: atomic
                      items:
                        type: string
                    acls:
                      description: Number of copied ACLs.
                      type: integer
                      format: int64
                    findings:
                      description: The first problem of each reason. The operator turns these into conditions.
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
                    problems:
                      description: Problems of connections, groups and ACLs.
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
                    topics:
                      description: The selected topics. If not all fit, those with problems or lag take precedence.
                      type: array
                      x-kubernetes-list-type: atomic
                      items:
                        type: object
                        properties:
                          name:
                            description: Name of the topic.
                            type: string
                          state:
                            description: Pending, Following, Stalled, Promoting or Promoted.
                            type: string
                          lag:
                            description: Sum of the lag of all partitions, including omitted ones. Unset if any is unknown.
                            type: integer
                            format: int64
                          forced:
                            description: Whether the topic was promoted with force.
                            type: boolean
                          givenUp:
                            description: What the forced promotion gave up.
                            type: array
                            x-kubernetes-list-type: atomic
                            items:
                              type: string
                          differences:
                            description: How offsets, settings, groups and ACLs differ from the source, or did at the promotion.
                            type: array
                            x-kubernetes-list-type: atomic
                            items:
                              type: string
                          omittedDifferences:
                            description: Number of further differences at the promotion. The copier's log has all of them.
                            type: integer
                            format: int64
                          omittedPartitions:
                            description: Number of partitions that are not listed.
                            type: integer
                            format: int64
                          problems:
                            description: Problems of the whole topic.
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
                          blockers:
                            description: What a promotion without force waits for.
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
                          partitions:
                            description: Progress of each partition. After a promotion, the values are those at the promotion.
                            type: array
                            x-kubernetes-list-type: atomic
                            items:
                              type: object
                              properties:
                                partition:
                                  description: Number of the partition.
                                  type: integer
                                  format: int64
                                copiedOffset:
                                  description: The first offset that is not copied.
                                  type: integer
                                  format: int64
                                sourceEndOffset:
                                  description: The last known end offset of the source.
                                  type: integer
                                  format: int64
                                lag:
                                  description: Offsets that were not copied, as of observedAt.
                                  type: integer
                                  format: int64
                                observedAt:
                                  description: When the source reported its end offset. Records that it received later are unknown.
                                  type: string
                                  format: date-time
                                openTransactionOffset:
                                  description: First offset of the oldest open transaction. A forced promotion aborts it.
                                  type: integer
                                  format: int64
                                problem:
                                  description: Why the partition makes no progress.
                                  type: object
                                  properties:
                                    reason:
                                      description: Machine-readable reason in CamelCase.
                                      type: string
                                    message:
                                      description: Explanation, with the next step.
                                      type: string
