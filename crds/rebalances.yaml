# A plan that moves partitions between the brokers of a Cluster, to look at or to carry out.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: rebalances.strandline.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: strandline.io
  scope: Namespaced
  names:
    kind: Rebalance
    listKind: RebalanceList
    plural: rebalances
    singular: rebalance
    shortNames: [slr]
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
        - name: Mode
          type: string
          jsonPath: .spec.mode
        - name: Phase
          type: string
          description: Planned, Running, Done, Cancelled or Refused.
          jsonPath: .status.phase
        - name: Moves
          type: integer
          description: Partitions that the plan moves.
          jsonPath: .status.moves
        - name: Moved
          type: integer
          description: Partitions that are where the plan wants them.
          jsonPath: .status.moved
        - name: To-Copy
          type: string
          description: Bytes that brokers copy from each other; what is in the bucket is not copied.
          jsonPath: .status.toCopy
        - name: Age
          type: date
          jsonPath: .metadata.creationTimestamp
        - name: Message
          type: string
          priority: 1
          description: What happens, or why nothing does (with -o wide).
          jsonPath: .status.message
      schema:
        openAPIV3Schema:
          description: >-
            A Rebalance spreads the partitions of a Cluster over its brokers, or empties some of them. The operator makes one
            by itself when brokers come or go; make your own to see a plan first (mode DryRun).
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
              description: What is wanted.
              type: object
              required: [clusterRef]
              x-kubernetes-validations:
                - rule: self.clusterRef == oldSelf.clusterRef
                  fieldPath: .clusterRef
                  reason: FieldValueInvalid
                  message: clusterRef is immutable; make another Rebalance for another Cluster
                - rule: has(self.leavingBrokers) == has(oldSelf.leavingBrokers) && (!has(self.leavingBrokers) || self.leavingBrokers == oldSelf.leavingBrokers)
                  reason: FieldValueInvalid
                  message: leavingBrokers is immutable, because the plan was made for it; make another Rebalance
              properties:
                clusterRef:
                  description: The Cluster, in the same namespace.
                  type: object
                  required: [name]
                  properties:
                    name:
                      description: Name of the Cluster.
                      type: string
                      minLength: 1
                      maxLength: 40
                mode:
                  description: >-
                    DryRun only puts the plan into the status. Run carries it out; a DryRun that is changed to Run carries out
                    the plan that it shows. Cancel begins nothing more and takes back what is being copied.
                  type: string
                  enum: [DryRun, Run, Cancel]
                  default: DryRun
                leavingBrokers:
                  description: >-
                    Brokers that are to hold nothing afterwards, by id. With DryRun this shows what fewer brokers would mean.
                    Unset means that partitions are spread over all.
                  type: array
                  maxItems: 500
                  x-kubernetes-list-type: set
                  items:
                    type: integer
                    format: int32
                    minimum: 0
            status:
              description: The plan, and how far it has come.
              type: object
              properties:
                phase:
                  description: Planned, Running, Done, Cancelled or Refused.
                  type: string
                message:
                  description: What happens, or why nothing does.
                  type: string
                observedGeneration:
                  description: Generation of the spec that this status speaks of.
                  type: integer
                  format: int64
                startTime:
                  description: When the first partition began to move.
                  type: string
                  format: date-time
                completionTime:
                  description: When everything had ended.
                  type: string
                  format: date-time
                moves:
                  description: Partitions that the plan moves.
                  type: integer
                  format: int32
                begun:
                  description: Moves of the plan, from the first, that have begun or were passed over.
                  type: integer
                  format: int32
                moved:
                  description: Partitions that are where the plan wants them.
                  type: integer
                  format: int32
                toCopy:
                  description: Bytes that brokers copy from each other.
                  type: string
                inBucket:
                  description: Bytes of the moved partitions that are in the bucket and need no copying.
                  type: string
                estimatedSeconds:
                  description: Estimated duration of the whole plan, including the pauses between moves.
                  type: integer
                  format: int64
                spreadBefore:
                  description: Imbalance before the moves, as the largest deviation of a broker from the average in percent.
                  type: integer
                  format: int32
                spreadAfter:
                  description: The same after the moves.
                  type: integer
                  format: int32
                brokers:
                  description: The brokers over which partitions are spread.
                  type: array
                  maxItems: 500
                  x-kubernetes-list-type: atomic
                  items:
                    type: integer
                    format: int32
                later:
                  description: Moves that did not fit into this plan and come in the next.
                  type: integer
                  format: int32
                conditions:
                  description: Ready (ended, or planned for a DryRun), Reconciling and Stalled.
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
                        description: Whether the condition holds.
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
                        description: One word for programs.
                        type: string
                        pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                        maxLength: 1024
                      message:
                        description: One sentence for people, with what to do next.
                        type: string
                        maxLength: 32768
                plan:
                  description: The moves, in their order. Written once.
                  type: array
                  maxItems: 2000
                  x-kubernetes-list-type: atomic
                  items:
                    description: One partition that moves.
                    type: object
                    required: [topic, partition, from, to]
                    properties:
                      topic:
                        description: Name of the topic.
                        type: string
                        maxLength: 249
                      partition:
                        description: Number of the partition.
                        type: integer
                        format: int32
                      from:
                        description: Its brokers when the plan was made.
                        type: array
                        maxItems: 64
                        x-kubernetes-list-type: atomic
                        items:
                          type: integer
                          format: int32
                      to:
                        description: Its brokers afterwards, the preferred leader first.
                        type: array
                        maxItems: 64
                        x-kubernetes-list-type: atomic
                        items:
                          type: integer
                          format: int32
                      bytes:
                        description: Bytes that brokers copy for this move, as estimated when the plan was made.
                        type: integer
                        format: int64
                      reason:
                        description: Why it moves, for example "broker 4 is emptied".
                        type: string
                        maxLength: 300
