# A plan that moves partitions between the brokers of a Cluster.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: rebalances.strandline.io
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    argocd.argoproj.io/sync-wave: "-2"
    kustomize.toolkit.fluxcd.io/prune: disabled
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
          description: Number of partition moves in the plan.
          jsonPath: .status.moves
        - name: Moved
          type: integer
          description: Number of completed moves.
          jsonPath: .status.moved
        - name: To-Copy
          type: string
          description: Bytes to copy between brokers. Data in the bucket is not copied.
          jsonPath: .status.toCopy
        - name: Age
          type: date
          jsonPath: .metadata.creationTimestamp
        - name: Message
          type: string
          priority: 1
          description: Progress, or the reason for waiting (with -o wide).
          jsonPath: .status.message
      schema:
        openAPIV3Schema:
          description: >-
            A Rebalance spreads the partitions of a Cluster across its brokers, or drains brokers. The operator creates
            one automatically when brokers are added or removed, and for overloaded brokers if the Cluster has rebalance:
            Continuous. Create your own with mode DryRun to preview a plan.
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
              description: The requested rebalance.
              type: object
              required: [clusterRef]
              x-kubernetes-validations:
                - rule: self.clusterRef == oldSelf.clusterRef
                  fieldPath: .clusterRef
                  reason: FieldValueInvalid
                  message: clusterRef is immutable; create another Rebalance for another Cluster
                - rule: has(self.leavingBrokers) == has(oldSelf.leavingBrokers) && (!has(self.leavingBrokers) || self.leavingBrokers == oldSelf.leavingBrokers)
                  reason: FieldValueInvalid
                  message: leavingBrokers is immutable, because the plan depends on it; create another Rebalance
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
                    DryRun only writes the plan to the status. Run executes it; changing DryRun to Run executes the plan
                    that is shown. Cancel starts no further moves and reverts those in progress.
                  type: string
                  enum: [DryRun, Run, Cancel]
                  default: DryRun
                leavingBrokers:
                  description: >-
                    Ids of the brokers to drain. With DryRun, this previews a scale-down. If unset, partitions are
                    spread across all brokers.
                  type: array
                  maxItems: 500
                  x-kubernetes-list-type: set
                  items:
                    type: integer
                    format: int32
                    minimum: 0
            status:
              description: The plan and its progress.
              type: object
              default: {observedGeneration: -1} # Flux would take an object without a status for ready
              properties:
                phase:
                  description: Planned, Running, Done, Cancelled or Refused.
                  type: string
                message:
                  description: Progress, or the reason for waiting.
                  type: string
                observedGeneration:
                  description: Generation of spec that this status describes, or -1 before the first reconciliation.
                  type: integer
                  format: int64
                startTime:
                  description: When the first partition began to move.
                  type: string
                  format: date-time
                completionTime:
                  description: When the rebalance finished.
                  type: string
                  format: date-time
                moves:
                  description: Number of partition moves in the plan.
                  type: integer
                  format: int32
                begun:
                  description: Number of moves, from the start of the plan, that have started or were skipped.
                  type: integer
                  format: int32
                moved:
                  description: Number of completed moves.
                  type: integer
                  format: int32
                toCopy:
                  description: Bytes to copy between brokers.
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
                  description: Imbalance after the moves, measured like spreadBefore.
                  type: integer
                  format: int32
                load:
                  description: >-
                    The load of each broker, in percent of its capacity. Present if the Cluster has rebalance: Continuous
                    and all brokers have reported their load.
                  type: array
                  maxItems: 1000
                  x-kubernetes-list-type: atomic
                  items:
                    description: The load of one broker while the preferred replicas lead.
                    type: object
                    required: [broker, before, after]
                    properties:
                      broker:
                        description: Id of the broker.
                        type: integer
                        format: int32
                      before:
                        description: Load before the moves.
                        type: integer
                        format: int32
                      after:
                        description: Expected load after the moves.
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
                  description: Number of moves that did not fit into this plan and are deferred to the next one.
                  type: integer
                  format: int32
                conditions:
                  description: Ready (finished, or planned for a DryRun), Reconciling and Stalled.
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
                plan:
                  description: The moves, in execution order. Written once.
                  type: array
                  maxItems: 2000
                  x-kubernetes-list-type: atomic
                  items:
                    description: One partition move.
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
                        description: Replicas when the plan was computed.
                        type: array
                        maxItems: 64
                        x-kubernetes-list-type: atomic
                        items:
                          type: integer
                          format: int32
                      to:
                        description: Replicas after the move, with the preferred leader first.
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
                        description: Reason for the move.
                        type: string
                        maxLength: 300
