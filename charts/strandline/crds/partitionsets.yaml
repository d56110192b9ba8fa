# Internal state of up to 100 partitions of one topic. It has no CEL rules, because they would up to double the API
# server's cost of every ISR change and election. The functions that compute the changes validate them instead.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: partitionsets.strandline.io
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    argocd.argoproj.io/sync-wave: "-2"
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: strandline.io
  scope: Namespaced
  names:
    kind: PartitionSet
    listKind: PartitionSetList
    plural: partitionsets
    singular: partitionset
    shortNames: [slps]
  versions:
    - name: v1alpha1
      served: true
      storage: true
      additionalPrinterColumns:
        - name: Topic
          type: string
          jsonPath: .spec.topicName
        - name: Slice
          type: integer
          jsonPath: .spec.slice
        - name: Deleting
          type: boolean
          description: Whether the topic is hidden from clients and waits for the end of its grace period.
          jsonPath: .spec.deleting
        - name: Deleted-At
          type: date
          description: When the grace period began.
          jsonPath: .spec.deletingSince
        - name: Age
          type: date
          jsonPath: .metadata.creationTimestamp
        - name: Topic-Id
          type: string
          priority: 1
          jsonPath: .spec.topicId
      schema:
        openAPIV3Schema:
          description: >-
            A PartitionSet stores the state of a topic's partitions. Like a Deployment's ReplicaSet, it is internal, so
            do not edit it. The Cluster owns it, so deleting a Topic object by accident loses no records.
          type: object
          required: [spec]
          properties:
            apiVersion:
              type: string
            kind:
              type: string
            metadata:
              type: object
            spec:
              description: State of up to 100 partitions, written by the operator and, for the ISR, by each leader.
              type: object
              required: [topicId, topicName, slice, topicEpoch, partitions]
              properties:
                topicId:
                  description: Identity of the topic (a UUID).
                  type: string
                  pattern: ^[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}$
                topicName:
                  description: Name that Kafka clients use.
                  type: string
                  pattern: ^[a-zA-Z0-9._-]+$
                  minLength: 1
                  maxLength: 249
                slice:
                  description: >-
                    Index of this slice. Its first partition is 100 times the index. Slice 0 is authoritative for
                    topic-wide fields.
                  type: integer
                  format: int32
                  minimum: 0
                  maximum: 1000
                config:
                  description: >-
                    Effective topic configuration, which is the Cluster's defaults overridden by the Topic's config.
                    Unset keys have Kafka's defaults.
                  type: object
                  maxProperties: 128
                  additionalProperties:
                    type: string
                    maxLength: 1024
                deleting:
                  description: Whether the topic is hidden from clients and waiting to be purged.
                  type: boolean
                deletingSince:
                  description: When deleting was set; the grace period counts from here.
                  type: string
                  format: date-time
                owner:
                  description: The tenant that owns the topic.
                  type: object
                  required: [namespace]
                  properties:
                    namespace:
                      description: The tenant's namespace.
                      type: string
                      maxLength: 63
                    topic:
                      description: The Topic in that namespace that manages the topic, if there is one.
                      type: string
                      maxLength: 253
                    sharedWith:
                      description: The tenants that may read the topic.
                      type: array
                      maxItems: 100
                      x-kubernetes-list-type: atomic
                      items:
                        type: string
                        maxLength: 63
                topicEpoch:
                  description: >-
                    Incremented by every change outside partitions. Writers use it for optimistic concurrency.
                  type: integer
                  format: int64
                  minimum: 0
                partitions:
                  description: The partitions, in order.
                  type: array
                  maxItems: 100
                  x-kubernetes-list-type: atomic
                  items:
                    description: One partition.
                    type: object
                    required: [replicas, leader, leaderEpoch, partitionEpoch, isr]
                    properties:
                      replicas:
                        description: Broker ids, the preferred leader first.
                        type: array
                        minItems: 1
                        maxItems: 64
                        x-kubernetes-list-type: atomic
                        items:
                          type: integer
                          format: int32
                          minimum: 0
                      adding:
                        description: Replicas that a reassignment adds.
                        type: array
                        maxItems: 64
                        x-kubernetes-list-type: atomic
                        items:
                          type: integer
                          format: int32
                          minimum: 0
                      removing:
                        description: Replicas that a reassignment removes.
                        type: array
                        maxItems: 64
                        x-kubernetes-list-type: atomic
                        items:
                          type: integer
                          format: int32
                          minimum: 0
                      target:
                        description: Target replicas of a reassignment that has not started yet.
                        type: array
                        maxItems: 64
                        x-kubernetes-list-type: atomic
                        items:
                          type: integer
                          format: int32
                          minimum: 0
                      previous:
                        description: >-
                          Replicas from before the reassignment, to which a cancellation returns. Unset means replicas
                          without adding.
                        type: array
                        maxItems: 64
                        x-kubernetes-list-type: atomic
                        items:
                          type: integer
                          format: int32
                          minimum: 0
                      overridesFactor:
                        description: >-
                          The Topic's spec.replicas at the time when a Kafka client gave this partition another number of
                          replicas. The partition keeps that number until spec.replicas changes.
                        type: integer
                        format: int32
                        minimum: 1
                      leader:
                        description: Broker id of the leader, -1 for none.
                        type: integer
                        format: int32
                        minimum: -1
                      leaderEpoch:
                        description: Incremented when the leader or its incarnation changes.
                        type: integer
                        format: int32
                        minimum: 0
                      leaderIncarnation:
                        description: Incarnation of the leader to which this epoch was assigned.
                        type: string
                        maxLength: 64
                      partitionEpoch:
                        description: >-
                          Incremented by every change of this partition. Writers use it for optimistic concurrency.
                        type: integer
                        format: int32
                        minimum: 0
                      recovering:
                        description: >-
                          Whether the leader must reconcile its log with the bucket before it accepts records. Set after
                          a restore, and after an election that may have lost records that are in the bucket.
                        type: boolean
                      isr:
                        description: In-sync replicas.
                        type: array
                        maxItems: 64
                        x-kubernetes-list-type: atomic
                        items:
                          type: object
                          required: [broker, generation]
                          properties:
                            broker:
                              description: Broker id.
                              type: integer
                              format: int32
                              minimum: 0
                            generation:
                              description: Log generation. The entry does not apply if the broker has a different one.
                              type: integer
                              format: int64
                              minimum: 1
                      elr:
                        description: >-
                          Eligible leader replicas, which left the ISR but still have every acknowledged record
                          (KIP-966).
                        type: array
                        maxItems: 64
                        x-kubernetes-list-type: atomic
                        items:
                          type: object
                          required: [broker, generation]
                          properties:
                            broker:
                              description: Broker id.
                              type: integer
                              format: int32
                              minimum: 0
                            generation:
                              description: Log generation. The entry does not apply if the broker has a different one.
                              type: integer
                              format: int64
                              minimum: 1
