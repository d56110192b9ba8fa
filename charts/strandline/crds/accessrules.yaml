# Kafka ACLs and quotas. Each object holds those of one source.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: accessrules.strandline.io
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    argocd.argoproj.io/sync-wave: "-2"
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: strandline.io
  scope: Namespaced
  names:
    kind: AccessRules
    listKind: AccessRulesList
    plural: accessrules
    singular: accessrule
  versions:
    - name: v1alpha1
      served: true
      storage: true
      additionalPrinterColumns:
        - name: Managed-By
          type: string
          description: The source that manages these rules.
          jsonPath: .spec.managedBy
        - name: Age
          type: date
          jsonPath: .metadata.creationTimestamp
      schema:
        openAPIV3Schema:
          description: >-
            AccessRules stores ACLs, quotas and declared group configs of a Cluster. Do not edit it. Use Kafka's tools
            for the rules of kafka-admin, and a User object for the rules of that user.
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
              description: The rules of one source. Brokers enforce the rules of all objects together.
              type: object
              required: [managedBy, rules]
              properties:
                managedBy:
                  description: >-
                    The only writer of this object: kafka-admin for rules from Kafka clients, or User/ followed by the
                    name of a User object (preceded by its namespace, if that differs). Restored/ and such a name marks
                    the group configs that a restore keeps in effect until that User is applied again.
                  type: string
                  pattern: ^(kafka-admin|[A-Z][A-Za-z]*/.+)$
                  maxLength: 330
                part:
                  description: Index of this object among those of the same source.
                  type: integer
                  format: int32
                  minimum: 0
                  maximum: 100
                rules:
                  description: >-
                    The ACLs, in any order. Deny overrides Allow, and an operation that no ACL allows is denied.
                  type: array
                  maxItems: 500
                  x-kubernetes-list-type: atomic
                  items:
                    type: object
                    required: [principal, permission, operation, resourceType, resourceName, patternType, host]
                    properties:
                      principal:
                        description: The principal, such as User:alice. User:* matches all users.
                        type: string
                        pattern: ^[^:]+:.+$
                        maxLength: 512
                      permission:
                        description: Whether the rule allows or denies.
                        type: string
                        enum: [Allow, Deny]
                      operation:
                        description: Operation to allow or deny.
                        type: string
                        enum:
                          - All
                          - Read
                          - Write
                          - Create
                          - Delete
                          - Alter
                          - Describe
                          - ClusterAction
                          - DescribeConfigs
                          - AlterConfigs
                          - IdempotentWrite
                          - CreateTokens
                          - DescribeTokens
                          - TwoPhaseCommit
                      resourceType:
                        description: Type of the resource.
                        type: string
                        enum: [Topic, Group, Cluster, TransactionalId, DelegationToken, User]
                      resourceName:
                        description: Name or name prefix of the resource; * matches all.
                        type: string
                        minLength: 1
                        maxLength: 512
                      patternType:
                        description: Whether resourceName is a full name (Literal) or a prefix (Prefixed).
                        type: string
                        enum: [Literal, Prefixed]
                      host:
                        description: Address from which the principal connects; * means all.
                        type: string
                        minLength: 1
                        maxLength: 64
                groups:
                  description: The group configs that a User declares. They replace those that Kafka clients have stored.
                  type: array
                  maxItems: 500
                  x-kubernetes-list-type: atomic
                  items:
                    type: object
                    required: [name, principal]
                    properties:
                      name:
                        description: The group id.
                        type: string
                        minLength: 1
                        maxLength: 249
                      principal:
                        description: The principal with whose permissions the group's dead letters are written.
                        type: string
                        maxLength: 512
                      config:
                        description: The configs that the group sets, with Kafka's names.
                        type: object
                        maxProperties: 32
                        additionalProperties:
                          type: string
                          maxLength: 1024
                quotas:
                  description: >-
                    Per-broker limits above which clients are throttled. The most specific matching quota applies.
                  type: array
                  maxItems: 500
                  x-kubernetes-list-type: atomic
                  items:
                    type: object
                    properties:
                      user:
                        description: Name of the user. Empty means the default for users without their own quota.
                        type: string
                        maxLength: 512
                      clientId:
                        description: Client id. Empty means the default for client ids without their own quota.
                        type: string
                        maxLength: 512
                      producerByteRate:
                        description: Bytes per second that may be written.
                        type: integer
                        format: int64
                        minimum: 1
                      consumerByteRate:
                        description: Bytes per second that may be read.
                        type: integer
                        format: int64
                        minimum: 1
                      requestPercentage:
                        description: Percentage of one CPU that requests may use.
                        type: number
                        minimum: 0
                      controllerMutationRate:
                        description: Partitions per second that may be created and deleted.
                        type: number
                        minimum: 0
