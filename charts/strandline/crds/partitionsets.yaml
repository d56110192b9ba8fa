# The operator's working record of up to 100 partitions of one topic. No CEL on purpose: it would make every ISR change and
# election up to twice as expensive for the API server; the pure functions that make the changes validate them.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: partitionsets.strandline.io
  annotations:
    helm.sh/resource-policy: keep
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
            A PartitionSet is to a Topic what a ReplicaSet is to a Deployment: the operator's working record, not for users
            to edit. It is owned by the Cluster, so that losing a Topic object loses no records.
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
                  description: Number of this slice; its first partition is 100 times that. Slice 0 speaks for the topic.
                  type: integer
                  format: int32
                  minimum: 0
                  maximum: 1000
                config:
                  description: >-
                    Configuration in effect for the topic - the Cluster's defaults under the Topic's own; what is unset
                    has Kafka's default.
                  type: object
                  maxProperties: 128
                  additionalProperties:
                    type: string
                    maxLength: 1024
                deleting:
                  description: Whether the topic is hidden from clients and waits to be erased.
                  type: boolean
                deletingSince:
                  description: When deleting was set; the grace period counts from here.
                  type: string
                  format: date-time
                topicEpoch:
                  description: Rises with every change outside the partitions; writers test it.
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
                        description: Replicas that a reassignment asks for which has not begun.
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
                        description: Rises with every change of leader or of the leader's incarnation.
                        type: integer
                        format: int32
                        minimum: 0
                      leaderIncarnation:
                        description: Start of the leader that the epoch was given to.
                        type: string
                        maxLength: 64
                      partitionEpoch:
                        description: Rises with every change of this partition; writers test it.
                        type: integer
                        format: int32
                        minimum: 0
                      recovering:
                        description: >-
                          Whether an election may have lost records that the bucket holds, or the partition was restored from
                          there, and no leader has brought its log in line with the bucket since. Until then it takes no records.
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
                              description: Log generation; a broker with another one does not count.
                              type: integer
                              format: int64
                              minimum: 1
                      elr:
                        description: Former in-sync replicas that still have every acknowledged record (KIP-966).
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
                              description: Log generation; a broker with another one does not count.
                              type: integer
                              format: int64
                              minimum: 1
