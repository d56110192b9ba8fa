# Cluster-wide state that belongs to no topic or broker.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: clusterstates.strandline.io
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    argocd.argoproj.io/sync-wave: "-2"
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: strandline.io
  scope: Namespaced
  names:
    kind: ClusterState
    listKind: ClusterStateList
    plural: clusterstates
    singular: clusterstate
  versions:
    - name: v1alpha1
      served: true
      storage: true
      additionalPrinterColumns:
        - name: Next-Producer-Id-Block
          type: integer
          jsonPath: .spec.nextProducerIdBlock
        - name: Age
          type: date
          jsonPath: .metadata.creationTimestamp
      schema:
        openAPIV3Schema:
          description: >-
            ClusterState stores the cluster-wide state that the operator and brokers share. Do not edit it. Deleting it,
            or an id in it, can lose records or cause duplicate producer ids.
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
              description: The state. Fields are always present, so that writers can use them in JSON Patch tests.
              type: object
              required: [nextProducerIdBlock, brokerConfigs, groupConfigs, purgedTopicIds]
              properties:
                clusterId:
                  description: >-
                    Cluster id that clients, volumes and the bucket use. It is the UID of the first Cluster object, and
                    never changes.
                  type: string
                  maxLength: 64
                nextProducerIdBlock:
                  description: Number of the next producer id block to allocate.
                  type: integer
                  format: int64
                  minimum: 0
                brokerConfigs:
                  description: Dynamic configurations by broker id; "default" applies to all brokers.
                  type: object
                  maxProperties: 1000
                  additionalProperties:
                    type: object
                    maxProperties: 256
                    additionalProperties:
                      type: string
                      maxLength: 4096
                groupConfigs:
                  description: Dynamic configurations by group id.
                  type: object
                  maxProperties: 10000
                  additionalProperties:
                    type: object
                    maxProperties: 64
                    additionalProperties:
                      type: string
                      maxLength: 4096
                purgedTopicIds:
                  description: >-
                    Ids of topics whose records brokers must purge. Brokers never purge a topic only because its objects
                    are missing.
                  type: array
                  maxItems: 10000
                  x-kubernetes-list-type: atomic
                  items:
                    type: string
                    pattern: ^[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}$
                leaving:
                  description: Brokers that are being drained, by id. They receive no new partitions.
                  type: object
                  maxProperties: 500
                  additionalProperties:
                    type: object
                    required: [round]
                    properties:
                      round:
                        description: >-
                          Number of this drain attempt. A broker's confirmation from another round does not apply.
                        type: integer
                        format: int64
                        minimum: 1
                      removing:
                        description: Whether the broker is empty and its pod may be removed permanently.
                        type: boolean
                spreadOver:
                  description: Brokers that the last rebalance included. Any other broker is considered new.
                  type: array
                  maxItems: 1000
                  x-kubernetes-list-type: atomic
                  items:
                    type: integer
                    format: int32
                    minimum: 0
