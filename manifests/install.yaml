# Written by `make manifests` from charts/strandline; do not edit.
apiVersion: v1
kind: Namespace
metadata:
  name: strandline-system
---
# Source: strandline/crds/accessrules.yaml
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

---
# Source: strandline/crds/clusters.yaml
# A Kafka-compatible cluster with its brokers, volumes and listeners.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: clusters.strandline.io
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    argocd.argoproj.io/sync-wave: "-2"
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: strandline.io
  scope: Namespaced
  names:
    kind: Cluster
    listKind: ClusterList
    plural: clusters
    singular: cluster
    shortNames: [slc]
    categories: [strandline]
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
        scale:
          specReplicasPath: .spec.replicas
          statusReplicasPath: .status.replicas
          labelSelectorPath: .status.selector
      additionalPrinterColumns:
        - name: Ready
          type: string
          description: Whether all brokers are running and all partitions accept writes.
          jsonPath: .status.conditions[?(@.type=="Ready")].status
        - name: Brokers
          type: integer
          description: Number of running brokers.
          jsonPath: .status.readyReplicas
        - name: Topics
          type: integer
          jsonPath: .status.topics
        - name: Partitions
          type: integer
          jsonPath: .status.partitions
        - name: Under-Replicated
          type: integer
          description: Number of partitions with at least one replica out of sync.
          jsonPath: .status.underReplicated
        - name: Offline
          type: integer
          description: Number of partitions without a leader.
          jsonPath: .status.offline
        - name: Unprotected
          type: string
          description: Bytes not yet uploaded to the bucket, rounded up to a power of two.
          jsonPath: .status.unprotected
        - name: Stored
          type: string
          description: Bytes in the bucket.
          jsonPath: .status.stored
        - name: Age
          type: date
          jsonPath: .metadata.creationTimestamp
        - name: Reason
          type: string
          priority: 1
          description: Why the cluster is not ready (with -o wide).
          jsonPath: .status.conditions[?(@.type=="Ready")].message
      schema:
        openAPIV3Schema:
          description: >-
            A Cluster is a set of Strandline brokers that serve the Kafka protocol. The operator runs one broker per
            replica, manages its volume, and assigns partitions to brokers.
          type: object
          required: [spec]
          x-kubernetes-validations:
            - rule: >-
                !has(self.spec) || !has(self.spec.listeners) || !self.spec.listeners.exists(l, has(l.tls) && has(l.tls.issuer)) ||
                self.spec.listeners.all(l, !has(l.tls) || l.tls.secretName != (has(self.spec.certificateAuthority) ?
                self.spec.certificateAuthority.secretName : self.metadata.name + '-ca'))
              reason: FieldValueInvalid
              message: tls.secretName names the Secret of the CA, whose key brokers must not get; choose another name
            - rule: >-
                !has(self.spec) || !has(self.spec.listeners) || has(self.spec.certificateAuthority) ||
                !self.spec.listeners.exists(l, has(l.tls) && has(l.tls.issuer)) ||
                self.spec.listeners.all(a, !has(a.authentication) || !has(a.authentication.clientCa) ||
                (a.authentication.clientCa.secretName != self.metadata.name + '-ca' && !self.spec.listeners.exists(b,
                has(b.tls) && has(b.tls.issuer) && b.tls.secretName == a.authentication.clientCa.secretName)))
              reason: FieldValueInvalid
              message: the operator's CA signs no client certificates; set clientCa.secretName to the CA of your clients
            - rule: self.metadata.name.matches('^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$')
              fieldPath: .metadata.name
              reason: FieldValueInvalid
              message: >-
                the name of a Cluster is used in the names of Services and pods; it may have at most 40 letters, digits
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
              description: Desired state of the cluster.
              type: object
              default: {}
              x-kubernetes-validations:
                - rule: >-
                    !has(self.config) || !('min.insync.replicas' in self.config)
                    || !string(self.config['min.insync.replicas']).matches('^ *[0-9]{1,5}([.]0*)? *$')
                    || double(string(self.config['min.insync.replicas']).trim()) <= double(self.replicas)
                  fieldPath: .config
                  reason: FieldValueInvalid
                  message: >-
                    min.insync.replicas is above spec.replicas, so no topic can have that many copies; lower
                    min.insync.replicas or raise replicas
                - rule: "!has(self.image) || self.upgradePolicy != 'WithOperator'"
                  fieldPath: .image
                  reason: FieldValueInvalid
                  message: image and upgradePolicy WithOperator both select the brokers' image; remove one of them
                # A rule on storage itself would not run when that field is added or removed.
                - rule: >-
                    (has(self.storage) && has(self.storage.className)) ==
                    (has(oldSelf.storage) && has(oldSelf.storage.className))
                  fieldPath: .storage.className
                  reason: FieldValueInvalid
                  message: >-
                    className cannot be added or removed later, because existing volumes keep their class; follow
                    docs/guides/pods.md#change-the-storage-class to replace the volumes
                # A first size may be below the default, because `strandline dev` has no volumes. Existing ones stay larger.
                - rule: >-
                    !has(oldSelf.storage) ||
                    quantity(has(self.storage) ? self.storage.size : '10Gi').compareTo(quantity(oldSelf.storage.size)) >= 0
                  fieldPath: .storage.size
                  reason: FieldValueInvalid
                  message: a volume cannot shrink; keep the size, or follow docs/guides/pods.md#change-the-storage-class to replace the volumes
                - rule: "!has(oldSelf.tiering) || has(self.tiering)"
                  reason: FieldValueForbidden
                  message: >-
                    tiering cannot be removed from a cluster that has it, because records may exist only in the bucket;
                    set remote.storage.enable to "false" on topics that should stop tiering
              properties:
                replicas:
                  description: >-
                    Number of brokers. After an increase, partitions are rebalanced onto the new brokers (see
                    rebalance). After a decrease, the brokers with the highest ids are drained and then removed.
                  type: integer
                  format: int32
                  minimum: 1
                  maximum: 500
                  default: 3
                rebalance:
                  description: >-
                    Whether partitions move to new brokers automatically (Automatic) or only when you create a Rebalance
                    (Manual). Continuous is like Automatic, and also moves partitions off brokers with too much load or
                    data. Brokers that are being removed are drained in every case.
                  type: string
                  enum: [Automatic, Continuous, Manual]
                  default: Automatic
                suspended:
                  description: >-
                    Whether to flush and then stop all brokers. Volumes, Services and all data stay, and the brokers start
                    again when this is false or unset. A change of replicas takes effect only then.
                  type: boolean
                cordonedBrokers:
                  description: Ids of brokers that receive no new partitions. They keep their current partitions.
                  type: array
                  maxItems: 500
                  x-kubernetes-list-type: set
                  items: &brokerId
                    type: integer
                    format: int32
                    minimum: 0
                drainedBrokers:
                  description: >-
                    Ids of brokers that keep running but hold no partitions, for example during node maintenance.
                  type: array
                  maxItems: 500
                  x-kubernetes-list-type: set
                  items: *brokerId
                podSpread:
                  description: >-
                    Whether spreading brokers evenly across nodes is best effort (Preferred), or a pod stays pending
                    until it can be placed evenly (Required). Several brokers per node can use the cores of a large
                    node.
                  type: string
                  enum: [Preferred, Required]
                  default: Preferred
                pod:
                  description: >-
                    Settings of the broker pods, with Kubernetes' field names. A change causes a rolling restart.
                  type: object
                  properties:
                    resources:
                      description: >-
                        Resource requests and limits of each broker. Defaults to the chart's brokers.resources. A broker
                        uses up to about one core.
                      type: object
                      properties:
                        requests:
                          description: Resources reserved for each broker, such as cpu "2" and memory 4Gi.
                          type: object
                          maxProperties: 16
                          additionalProperties:
                            x-kubernetes-int-or-string: true
                            pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|Ei|m|k|M|G|T|P|E)?$
                            maxLength: 32
                        limits:
                          description: >-
                            Maximum resources of each broker. A broker that exceeds its memory limit is killed.
                          type: object
                          maxProperties: 16
                          additionalProperties:
                            x-kubernetes-int-or-string: true
                            pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|Ei|m|k|M|G|T|P|E)?$
                            maxLength: 32
                    nodeSelector:
                      description: Labels that a node must have to run a broker.
                      type: object
                      maxProperties: 32
                      additionalProperties:
                        type: string
                        maxLength: 63
                    tolerations:
                      description: Node taints that brokers tolerate.
                      type: array
                      x-kubernetes-list-type: atomic
                      maxItems: 32
                      items:
                        type: object
                        properties:
                          key:
                            description: Key of the taint. If unset with operator Exists, all taints match.
                            type: string
                            maxLength: 317
                          operator:
                            description: >-
                              Whether the taint must have the given value (Equal, the default) or may have any value
                              (Exists).
                            type: string
                            enum: [Exists, Equal]
                          value:
                            description: Value of the taint.
                            type: string
                            maxLength: 63
                          effect:
                            description: Effect of the taint. If unset, all effects match.
                            type: string
                            enum: [NoSchedule, PreferNoSchedule, NoExecute]
                          tolerationSeconds:
                            description: How long a broker stays on a node after a matching NoExecute taint is added.
                            type: integer
                            format: int64
                    affinity:
                      description: >-
                        Node and pod affinity of the brokers. Not needed to spread brokers across nodes; see podSpread.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    priorityClassName:
                      description: PriorityClass of the broker pods.
                      type: string
                      maxLength: 253
                    labels:
                      description: Additional pod labels. The operator's own labels take precedence.
                      type: object
                      maxProperties: 32
                      additionalProperties:
                        type: string
                        maxLength: 63
                    annotations:
                      description: >-
                        Additional pod annotations, such as sidecar.istio.io/inject. The operator's own annotations take
                        precedence.
                      type: object
                      maxProperties: 32
                      additionalProperties:
                        type: string
                        maxLength: 2048
                    sidecars:
                      description: >-
                        Containers that run beside the broker, with the fields of a Kubernetes container. The operator rejects
                        fields that the restricted Pod Security Standard forbids, unless the chart's brokers.podTemplate allows them.
                      type: array
                      maxItems: 16
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys: [name]
                      items:
                        type: object
                        required: [name, image]
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          name:
                            description: Name of the container, in lower case.
                            type: string
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                            maxLength: 63
                          image:
                            description: Image of the container.
                            type: string
                            minLength: 1
                            maxLength: 512
                    initContainers:
                      description: >-
                        Containers that run before the broker, with the same rules as sidecars. With restartPolicy Always, such a
                        container keeps running and stops after the broker.
                      type: array
                      maxItems: 16
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys: [name]
                      items:
                        type: object
                        required: [name, image]
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          name:
                            description: Name of the container, in lower case.
                            type: string
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                            maxLength: 63
                          image:
                            description: Image of the container.
                            type: string
                            minLength: 1
                            maxLength: 512
                    env:
                      description: >-
                        Environment variables of the broker's container. Names that could change the broker's settings or identity,
                        such as STRANDLINE_*, are ignored; use brokerConfig.
                      type: array
                      maxItems: 64
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys: [name]
                      items:
                        type: object
                        required: [name]
                        properties:
                          name:
                            description: Name of the variable.
                            type: string
                            minLength: 1
                            maxLength: 253
                          value:
                            description: Value of the variable.
                            type: string
                            maxLength: 32768
                          valueFrom:
                            description: Source of the value, as in a Kubernetes container.
                            type: object
                            x-kubernetes-preserve-unknown-fields: true
                    volumes:
                      description: >-
                        Additional volumes of type configMap, csi, downwardAPI, emptyDir, ephemeral, persistentVolumeClaim, projected
                        or secret. hostPath needs the chart's brokers.podTemplate.allowHostPath.
                      type: array
                      maxItems: 32
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys: [name]
                      items:
                        type: object
                        required: [name]
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          name:
                            description: Name of the volume, in lower case.
                            type: string
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                            maxLength: 63
                    volumeMounts:
                      description: >-
                        Additional mounts of the broker's container. Mounts that overlap the broker's own paths are ignored.
                      type: array
                      maxItems: 32
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys: [mountPath]
                      items:
                        type: object
                        required: [name, mountPath]
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          name:
                            description: Name of an entry in volumes.
                            type: string
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                            maxLength: 63
                          mountPath:
                            description: Path in the container, such as /mnt/extra.
                            type: string
                            minLength: 1
                            maxLength: 1024
                    securityContext:
                      description: >-
                        Security context of the pod. Its fields replace the defaults: user, group and fsGroup 10001, and the
                        RuntimeDefault seccomp profile.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    containerSecurityContext:
                      description: >-
                        Security context of the broker's container. The container always has a read-only root file system, no
                        capabilities and no privilege escalation.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    topologySpreadConstraints:
                      description: >-
                        Constraints in addition to those from rack and podSpread. Without a labelSelector, a constraint selects this
                        Cluster's brokers.
                      type: array
                      maxItems: 8
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys: [topologyKey, whenUnsatisfiable]
                      items:
                        type: object
                        required: [topologyKey, whenUnsatisfiable, maxSkew]
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          topologyKey:
                            description: Node label whose values are the topology domains.
                            type: string
                            minLength: 1
                            maxLength: 317
                          whenUnsatisfiable:
                            description: Whether a pod waits if it would violate the constraint.
                            type: string
                            enum: [DoNotSchedule, ScheduleAnyway]
                          maxSkew:
                            description: Largest allowed difference in the number of pods between domains.
                            type: integer
                            format: int32
                            minimum: 1
                    imagePullSecrets:
                      description: >-
                        Secrets for pulling images, in addition to the chart's imagePullSecrets.
                      type: array
                      maxItems: 16
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys: [name]
                      items:
                        type: object
                        required: [name]
                        properties:
                          name:
                            description: Name of a Secret in the Cluster's namespace.
                            type: string
                            minLength: 1
                            maxLength: 253
                brokerConfig:
                  description: >-
                    Broker settings, with the names in docs/reference/broker-settings.md or Kafka's names, such as
                    tiering_uploads_max or max.connections. Settings that other fields control are not allowed here. A
                    change causes a rolling restart.
                  type: object
                  maxProperties: 64
                  additionalProperties:
                    x-kubernetes-int-or-string: true
                    maxLength: 1024
                  x-kubernetes-validations:
                    # Kubernetes 1.30 lacks isCIDR(), and its cost limit allows no longer pattern.
                    - rule: >-
                        !('rack_subnets' in self) || string(self['rack_subnets']).matches(
                        '^\\W*([^=,\\s]+ *= *(((25[0-5]|(2[0-4]|1?\\d)?\\d)\\b\\.?){4}/(3[0-2]|[12]?\\d)|\\w*:[\\da-fA-F:]+/\\d+)([,\\s]+|$))*$')
                      reason: FieldValueInvalid
                      message: "rack_subnets: write a list of RACK=SUBNET, as in a=10.0.0.0/19,b=10.0.32.0/19"
                image:
                  description: >-
                    Image of the brokers, for example registry.example/strandline:TAG. If unset, brokers keep their
                    current image, and a new Cluster uses the operator's image.
                  type: string
                  pattern: ^[a-zA-Z0-9][a-zA-Z0-9._:/@-]*$
                  maxLength: 512
                upgradePolicy:
                  description: >-
                    Whether an operator upgrade also upgrades the brokers (WithOperator), or brokers keep their image
                    until spec.image changes (Manual).
                  type: string
                  enum: [Manual, WithOperator]
                  default: Manual
                flush:
                  description: >-
                    When a write is acknowledged. Fsync waits until the record is on disk. Replicated waits until it is
                    in memory on every in-sync replica, as Apache Kafka does.
                  type: string
                  enum: [Fsync, Replicated]
                  default: Fsync
                interBrokerEncryption:
                  description: >-
                    Encryption of inter-broker traffic. The default, Tls, uses certificates that the brokers generate.
                    Use None if the network already encrypts traffic, as a service mesh does.
                  type: string
                  enum: [Tls, None]
                rack:
                  description: How replicas are spread over failure domains.
                  type: object
                  required: [topologyKey]
                  properties:
                    topologyKey:
                      description: >-
                        Node label whose value is the broker's rack. The chart's brokers.rackKeys lists the allowed
                        labels.
                      type: string
                      minLength: 1
                      maxLength: 317
                      default: topology.kubernetes.io/zone
                    followerReads:
                      description: >-
                        Whether a consumer that sets client.rack reads from an in-sync replica in that rack instead of the
                        leader (KIP-392). The broker setting rack_subnets extends this to other consumers. A change
                        restarts the brokers one by one.
                      type: boolean
                storage:
                  description: The volume of each broker.
                  type: object
                  properties:
                    size:
                      description: >-
                        Size of each broker's volume as a Kubernetes quantity, for example 100Gi. It may grow if the
                        storage class allows it, and never shrinks.
                      type: string
                      pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|Ei|k|M|G|T|P|E)?$
                      maxLength: 32
                      default: 10Gi
                    className:
                      description: StorageClass of the volumes; unset means the default class. Immutable.
                      type: string
                      minLength: 1
                      maxLength: 253
                      x-kubernetes-validations:
                        - rule: self == oldSelf
                          reason: FieldValueInvalid
                          message: >-
                            className is immutable, because existing volumes keep their class; follow
                            docs/guides/pods.md#change-the-storage-class to replace the volumes
                listeners:
                  description: >-
                    Client listeners. The default is one listener named CLIENTS on port 9093 inside the Kubernetes cluster, with
                    scram-sha-512 and a certificate from the operator in the Secret <name>-tls. The inter-broker listener is not configured here.
                  type: array
                  maxItems: 8
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name]
                  x-kubernetes-validations:
                    - rule: >-
                        self.all(a, self.all(b, !has(a.tls) || !has(b.tls) || a.tls.secretName != b.tls.secretName ||
                        has(a.tls.issuer) == has(b.tls.issuer)))
                      reason: FieldValueInvalid
                      message: listeners that share tls.secretName need the same tls.issuer
                    # The reason FieldValueDuplicate would fit, but the API server then omits the message.
                    - rule: self.all(a, self.filter(b, b.port == a.port).size() == 1)
                      reason: FieldValueInvalid
                      message: two listeners have the same port; give each its own
                    - rule: >-
                        self.all(a, self.all(b, !has(a.authentication) || !has(b.authentication) || a.authentication.type !=
                        'oauth' || b.authentication.type != 'oauth' || (has(a.authentication.issuer) ?
                        a.authentication.issuer : '') == (has(b.authentication.issuer) ? b.authentication.issuer : '')))
                      reason: FieldValueInvalid
                      message: listeners of type oauth need the same issuer, because brokers support only one
                    - rule: >-
                        self.all(a, self.all(b, !has(a.authentication) || !has(b.authentication) || a.authentication.type !=
                        'oauth' || b.authentication.type != 'oauth' || a.authentication == b.authentication ||
                        !(has(a.authentication.audience) || has(a.authentication.caBundle))))
                      reason: FieldValueInvalid
                      message: listeners of type oauth need the same audience and caBundle
                  items:
                    description: One listener.
                    type: object
                    required: [name, port]
                    x-kubernetes-validations:
                      - rule: "!has(self.authentication) || self.authentication.type != 'tls' || has(self.tls)"
                        reason: FieldValueInvalid
                        message: authentication by tls needs an encrypted listener; add tls.secretName
                      - rule: >-
                          has(self.tls) || !has(self.authentication) || !has(self.authentication.additionalMechanisms) ||
                          !('PLAIN' in self.authentication.additionalMechanisms)
                        reason: FieldValueInvalid
                        message: PLAIN sends the password itself, so it needs an encrypted listener; add tls.secretName
                      - rule: "!has(self.authentication) || self.authentication.type != 'oauth' || has(self.tls)"
                        reason: FieldValueInvalid
                        message: >-
                          an intercepted token can be reused, so type oauth needs an encrypted listener; add
                          tls.secretName
                      - rule: self.type != 'NodePort' || !has(self.tls) || !has(self.tls.issuer) || has(self.advertisedHost)
                        reason: FieldValueInvalid
                        message: a pod may move to a node that its certificate does not name; set advertisedHost, or remove tls.issuer
                      - rule: "!has(self.tls) || !has(self.tls.issuer) || self.tls.secretName.matches('^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$')"
                        reason: FieldValueInvalid
                        message: tls.secretName is not a valid name for a Secret; use lower-case letters, digits, dashes and dots
                      - rule: "!has(self.nodePort) || (has(self.type) && self.type == 'NodePort')"
                        reason: FieldValueInvalid
                        message: nodePort applies only to type NodePort; remove it, or change the type
                      - rule: "!has(self.externalTrafficPolicy) || (has(self.type) && self.type in ['NodePort', 'LoadBalancer'])"
                        reason: FieldValueInvalid
                        message: externalTrafficPolicy applies only to types NodePort and LoadBalancer; remove it, or change the type
                      - rule: "!has(self.advertisedPort) || has(self.nodePort) || self.type == 'TLSRoute'"
                        reason: FieldValueInvalid
                        message: advertisedPort must be forwarded to a fixed node port; set nodePort too
                      - rule: >-
                          self.type != 'ClusterIP' || !(has(self.serviceAnnotations) || has(self.bootstrapServiceAnnotations) ||
                          has(self.brokerServiceAnnotations))
                        reason: FieldValueInvalid
                        message: a ClusterIP listener has no Services of its own; remove the annotations, or change the type
                      - rule: self.type == 'LoadBalancer' || !(has(self.loadBalancerClass) || has(self.loadBalancerSourceRanges))
                        reason: FieldValueInvalid
                        message: >-
                          loadBalancerClass and loadBalancerSourceRanges apply only to type LoadBalancer; remove them, or change
                          the type
                      - rule: >-
                          self.type != 'LoadBalancer' || oldSelf.type != 'LoadBalancer' ||
                          (has(self.loadBalancerClass) ? self.loadBalancerClass : '') ==
                          (has(oldSelf.loadBalancerClass) ? oldSelf.loadBalancerClass : '')
                        reason: FieldValueInvalid
                        message: Kubernetes cannot change the class of a load balancer; add a listener with another name and port
                      - rule: "!has(self.bootstrapHost) || self.type in ['LoadBalancer', 'TLSRoute']"
                        reason: FieldValueInvalid
                        message: bootstrapHost applies only to types LoadBalancer and TLSRoute; remove it, or change the type
                      - rule: "!has(self.parentRefs) || self.type == 'TLSRoute'"
                        reason: FieldValueInvalid
                        message: parentRefs applies only to type TLSRoute; remove it, or change the type
                      - rule: self.type != 'TLSRoute' || (has(self.parentRefs) && has(self.bootstrapHost) && has(self.tls))
                        reason: FieldValueInvalid
                        message: type TLSRoute needs parentRefs, bootstrapHost and tls.secretName
                      - rule: >-
                          self.type != 'TLSRoute' || (has(self.advertisedHost) && self.advertisedHost.contains('%d') &&
                          self.advertisedHost.matches('^([a-z0-9.-]|%d)+$'))
                        reason: FieldValueInvalid
                        message: >-
                          the gateway selects a broker by its host name; set advertisedHost to a lower-case DNS name with %d, such
                          as broker-%d.kafka.example.org
                    properties:
                      name:
                        description: Kafka listener name, in upper case.
                        type: string
                        pattern: ^[A-Z][A-Z0-9_]*$
                        maxLength: 32
                      port:
                        description: TCP port on every broker.
                        type: integer
                        format: int32
                        minimum: 1024
                        maximum: 65535
                      type:
                        description: >-
                          How the listener is exposed: by Services of this type, or with TLSRoute through one address of a Gateway
                          API gateway. TLSRoute needs the chart value brokers.tlsRoutes.
                        type: string
                        enum: [ClusterIP, NodePort, LoadBalancer, TLSRoute]
                        default: ClusterIP
                      serviceAnnotations:
                        description: >-
                          Annotations of all Services of an external listener, such as those that make a load balancer internal.
                        type: object
                        maxProperties: 64
                        additionalProperties:
                          type: string
                          maxLength: 4096
                      bootstrapServiceAnnotations:
                        description: >-
                          Annotations of the listener's bootstrap Service. They override serviceAnnotations.
                        type: object
                        maxProperties: 64
                        additionalProperties:
                          type: string
                          maxLength: 4096
                      brokerServiceAnnotations:
                        description: >-
                          Annotations of each broker's Service; "%d" in a value is replaced by the broker id. They override
                          serviceAnnotations.
                        type: object
                        maxProperties: 64
                        additionalProperties:
                          type: string
                          maxLength: 4096
                      loadBalancerClass:
                        description: The controller that provides the load balancers. It cannot be changed later.
                        type: string
                        minLength: 1
                        maxLength: 317
                      loadBalancerSourceRanges:
                        description: >-
                          Address ranges, such as 10.0.0.0/8, from which the load balancers accept clients. Unset means all
                          addresses.
                        type: array
                        minItems: 1
                        maxItems: 128
                        x-kubernetes-list-type: atomic
                        items:
                          type: string
                          pattern: ^[0-9A-Fa-f.:]+/[0-9]{1,3}$
                          maxLength: 49
                      bootstrapHost:
                        description: >-
                          DNS name with which clients bootstrap. Type TLSRoute needs it. For type LoadBalancer, it replaces the
                          address of the bootstrap Service in the status and in the Secrets of Users.
                        type: string
                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                        maxLength: 253
                      parentRefs:
                        description: >-
                          The Gateways to which the routes of type TLSRoute attach. Each needs a listener with protocol TLS and
                          mode Passthrough.
                        type: array
                        minItems: 1
                        maxItems: 8
                        x-kubernetes-list-type: atomic
                        items:
                          type: object
                          required: [name]
                          properties:
                            name:
                              description: Name of the Gateway.
                              type: string
                              minLength: 1
                              maxLength: 253
                            namespace:
                              description: Namespace of the Gateway. Unset means the Cluster's namespace.
                              type: string
                              minLength: 1
                              maxLength: 63
                            sectionName:
                              description: Name of one listener of the Gateway. Unset means every listener that matches.
                              type: string
                              minLength: 1
                              maxLength: 253
                            port:
                              description: Port of the Gateway's listeners to attach to.
                              type: integer
                              format: int32
                              minimum: 1
                              maximum: 65535
                            group:
                              description: API group of the parent. Unset means gateway.networking.k8s.io.
                              type: string
                              maxLength: 253
                            kind:
                              description: Kind of the parent, such as ListenerSet. Unset means Gateway.
                              type: string
                              minLength: 1
                              maxLength: 63
                      externalTrafficPolicy:
                        description: >-
                          Policy of the listener's Services. Local preserves client addresses for ACLs and connection limits.
                          If unset, a new LoadBalancer listener gets Local and an existing one keeps its policy.
                        type: string
                        enum: [Local, Cluster]
                      advertisedHost:
                        description: >-
                          Host name or address to advertise to clients; "%d" is replaced by the broker id. Defaults to
                          the address that follows from the listener's type.
                        type: string
                        pattern: ^([A-Za-z0-9._:-]|%d)+$
                        minLength: 1
                        maxLength: 253
                      nodePort:
                        description: >-
                          Node port of broker 0, for type NodePort; broker i has nodePort + i. Unset means that Kubernetes
                          chooses the ports.
                        type: integer
                        format: int32
                        minimum: 1
                        maximum: 65000
                      advertisedPort:
                        description: >-
                          Port that broker 0 advertises instead of its node port; broker i advertises advertisedPort + i.
                          Use it when a port mapping or a proxy forwards to the node ports. For type TLSRoute, it is the gateway's
                          port, which all brokers advertise; unset means 443.
                        type: integer
                        format: int32
                        minimum: 1
                        maximum: 65000
                      tls:
                        description: Enables TLS on this listener.
                        type: object
                        required: [secretName]
                        properties:
                          secretName:
                            description: >-
                              Secret of type kubernetes.io/tls with tls.crt and tls.key. Brokers reload it when it
                              changes. A rolling restart waits until the Secret exists.
                            type: string
                            minLength: 1
                            maxLength: 253
                          issuer:
                            description: >-
                              With Operator, the operator creates the Secret and renews its certificate. It never changes a Secret
                              that it did not create. Unset means that you provide the Secret.
                            type: string
                            enum: [Operator]
                      authentication:
                        description: >-
                          Client authentication. The Cluster stalls while it is unset. To admit any client that reaches the
                          listener, use type none.
                        type: object
                        required: [type]
                        x-kubernetes-validations:
                          - rule: self.type != 'tls' || has(self.clientCa)
                            reason: FieldValueInvalid
                            message: set clientCa.secretName to the Secret with the CA that signs client certificates
                          - rule: self.type == 'tls' || !has(self.clientCa)
                            reason: FieldValueInvalid
                            message: clientCa applies only to type tls; remove it, or change the type
                          - rule: self.type == 'scram-sha-512' || !has(self.additionalMechanisms)
                            reason: FieldValueInvalid
                            message: additionalMechanisms applies only to type scram-sha-512; remove it, or change the type
                          - rule: self.type == 'oauth' || !has(self.issuer)
                            reason: FieldValueInvalid
                            message: issuer applies only to type oauth; remove it, or change the type
                          - rule: has(self.issuer) || !(has(self.audience) || has(self.caBundle))
                            reason: FieldValueInvalid
                            message: audience and caBundle are for an external issuer; set issuer, or remove them
                        properties:
                          type:
                            description: >-
                              none: no authentication. scram-sha-512: passwords of User objects or of users created with
                              kafka-configs. tls: client certificates signed by clientCa. oauth: bearer tokens, such as
                              ServiceAccount tokens.
                            type: string
                            enum: [none, scram-sha-512, tls, oauth]
                          additionalMechanisms:
                            description: >-
                              SASL mechanisms that type scram-sha-512 also accepts, with the same passwords. PLAIN needs
                              tls. A change restarts the brokers.
                            type: array
                            maxItems: 2
                            x-kubernetes-list-type: set
                            items:
                              type: string
                              maxLength: 13
                              enum: [PLAIN, SCRAM-SHA-256]
                          issuer:
                            description: >-
                              Issuer of the tokens for type oauth, exactly as in its discovery document. Defaults to
                              this Kubernetes cluster.
                            type: string
                            pattern: ^https://[^\s]+$
                            maxLength: 1024
                          audience:
                            description: >-
                              The aud claim that tokens of the issuer must have. Choose a value that no other service
                              accepts. Unset means strandline:<namespace>/<cluster>.
                            type: string
                            minLength: 1
                            maxLength: 512
                          caBundle:
                            description: >-
                              The CAs that sign the HTTPS certificate of the issuer, in PEM form, in a Secret or a
                              ConfigMap of this namespace. Unset means the public CAs. Brokers reload a changed bundle.
                            type: object
                            x-kubernetes-validations:
                              - rule: has(self.secretName) != has(self.configMapName)
                                reason: FieldValueInvalid
                                message: name either a Secret (secretName) or a ConfigMap (configMapName) with the issuer's CAs
                            properties:
                              secretName:
                                description: Name of the Secret.
                                type: string
                                minLength: 1
                                maxLength: 253
                              configMapName:
                                description: Name of the ConfigMap.
                                type: string
                                minLength: 1
                                maxLength: 253
                              key:
                                description: Key that holds the certificates.
                                type: string
                                minLength: 1
                                maxLength: 253
                                default: ca.crt
                          clientCa:
                            description: The CA that signs client certificates.
                            type: object
                            required: [secretName]
                            properties:
                              secretName:
                                description: >-
                                  Secret with ca.crt, as cert-manager writes it. Only that key is mounted, and brokers
                                  reload it when it changes. A rolling restart waits until the Secret exists.
                                type: string
                                minLength: 1
                                maxLength: 253
                certificateAuthority:
                  description: >-
                    Your own CA for listeners with tls.issuer Operator. If unset, the operator creates a CA in the Secret
                    <cluster>-ca, which is lost with the namespace.
                  type: object
                  required: [secretName]
                  properties:
                    secretName:
                      description: >-
                        Secret with the CA's tls.crt and tls.key. Its optional ca.crt has the root certificates that clients
                        should trust. The operator never changes it.
                      type: string
                      pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                      maxLength: 253
                networkPolicy:
                  description: >-
                    Sources that may reach the brokers, if the network enforces NetworkPolicies. Each list is the "from"
                    field of a NetworkPolicy. An empty list allows no source.
                  type: object
                  properties:
                    clients:
                      description: Sources that may reach the listeners, in addition to the Cluster's Mirrors. Unset allows all.
                      type: array
                      x-kubernetes-list-type: atomic
                      maxItems: 64
                      items: &peer
                        description: >-
                          A NetworkPolicy peer, which selects pods by pod and namespace labels, or an IP range.
                        type: object
                        properties:
                          podSelector: &selector
                            description: Label selector. An empty selector matches everything.
                            type: object
                            properties:
                              matchLabels:
                                description: Labels that must have these values.
                                type: object
                                maxProperties: 32
                                additionalProperties:
                                  type: string
                                  maxLength: 63
                              matchExpressions:
                                description: Label selector requirements.
                                type: array
                                x-kubernetes-list-type: atomic
                                maxItems: 32
                                items:
                                  type: object
                                  required: [key, operator]
                                  properties:
                                    key:
                                      description: Name of the label.
                                      type: string
                                      maxLength: 317
                                    operator:
                                      description: How the label is compared with values.
                                      type: string
                                      enum: [In, NotIn, Exists, DoesNotExist]
                                    values:
                                      description: Values of In and NotIn.
                                      type: array
                                      x-kubernetes-list-type: atomic
                                      maxItems: 64
                                      items:
                                        type: string
                                        maxLength: 63
                          namespaceSelector: *selector
                          ipBlock:
                            description: An IP range, for clients outside the Kubernetes cluster.
                            type: object
                            required: [cidr]
                            properties:
                              cidr:
                                description: For example 203.0.113.0/24.
                                type: string
                                maxLength: 64
                              except:
                                description: IP ranges to exclude.
                                type: array
                                x-kubernetes-list-type: atomic
                                maxItems: 64
                                items:
                                  type: string
                                  maxLength: 64
                    monitoring:
                      description: >-
                        Sources that may reach the HTTP port (health, metrics, reports). The operator is always allowed.
                        Unset admits the Cluster's namespace and the one in the chart value monitoring.namespace, or with
                        tenants only the operator and the brokers.
                      type: array
                      x-kubernetes-list-type: atomic
                      maxItems: 64
                      items: *peer
                tiering:
                  description: >-
                    Tiered storage, which uploads sealed segments to a bucket. If unset, all records stay on the
                    brokers' volumes.
                  type: object
                  required: [bucket]
                  x-kubernetes-validations:
                    - rule: >-
                        (has(self.prefix) ? self.prefix : '') == (has(oldSelf.prefix) ? oldSelf.prefix : '')
                      fieldPath: .prefix
                      reason: FieldValueInvalid
                      message: >-
                        prefix is immutable, because records are already stored under the old one; follow
                        "Move a bucket" in docs/guides/tiering.md
                    - rule: >-
                        (has(self.provider) ? self.provider : 'S3') == (has(oldSelf.provider) ? oldSelf.provider : 'S3')
                      fieldPath: .provider
                      reason: FieldValueInvalid
                      message: >-
                        provider is immutable, because records are already stored with the old one; follow
                        "Move a bucket" in docs/guides/tiering.md
                    - rule: has(self.account) == (has(self.provider) && self.provider == 'Azure')
                      fieldPath: .account
                      reason: FieldValueInvalid
                      message: account is required with provider Azure, and is not allowed with other providers
                    - rule: "!has(self.encryption) || !has(self.provider) || self.provider == 'S3'"
                      fieldPath: .encryption
                      reason: FieldValueInvalid
                      message: encryption needs provider S3; with other providers, set a default key on the bucket
                  properties:
                    provider:
                      description: >-
                        S3 for AWS and S3-compatible servers, Azure for Azure Blob Storage, or GCS for Google Cloud
                        Storage. Defaults to S3. Immutable.
                      type: string
                      enum: [S3, Azure, GCS]
                      maxLength: 5
                    account:
                      description: Name of the Azure storage account. Immutable.
                      type: string
                      pattern: ^[a-z0-9]{3,24}$
                      maxLength: 24
                      x-kubernetes-validations:
                        - rule: self == oldSelf
                          reason: FieldValueInvalid
                          message: >-
                            account is immutable, because records are already stored in the old one; follow
                            "Move a bucket" in docs/guides/tiering.md
                    bucket:
                      description: Name of the bucket or Azure container. Immutable.
                      type: string
                      pattern: ^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$
                      maxLength: 63
                      x-kubernetes-validations:
                        - rule: self == oldSelf
                          reason: FieldValueInvalid
                          message: >-
                            bucket is immutable, because records are already stored in the old one; follow
                            "Move a bucket" in docs/guides/tiering.md
                    prefix:
                      description: Prefix of all keys, without a slash at either end. Immutable.
                      type: string
                      pattern: ^[A-Za-z0-9._-]+(/[A-Za-z0-9._-]+)*$
                      maxLength: 512
                    endpointUrl:
                      description: Address of the bucket's server; unset means the provider's public cloud.
                      type: string
                      pattern: ^https?://
                      maxLength: 512
                    region:
                      description: Region of the bucket.
                      type: string
                      minLength: 1
                      maxLength: 64
                    encryption:
                      description: >-
                        Server-side encryption that brokers and restores request for each new object in S3. If unset,
                        the bucket's default applies. Existing objects keep their key.
                      type: object
                      required: [type]
                      x-kubernetes-validations:
                        - rule: "!has(self.keyId) || self.type != 'AES256'"
                          fieldPath: .keyId
                          reason: FieldValueInvalid
                          message: AES256 uses no KMS key; remove keyId, or use the type aws:kms
                      properties:
                        type:
                          description: aws:kms for SSE-KMS, aws:kms:dsse for DSSE-KMS, or AES256 for SSE-S3.
                          type: string
                          enum: ["aws:kms", "aws:kms:dsse", AES256]
                          maxLength: 12
                        keyId:
                          description: ARN, id or alias of the KMS key. Defaults to the AWS managed key aws/s3.
                          type: string
                          pattern: ^[!-~]+$
                          maxLength: 2048
                    pathStyle:
                      description: >-
                        Whether to use path-style URLs (endpoint/bucket) instead of virtual-hosted URLs
                        (bucket.endpoint). Defaults to true if endpointUrl is set.
                      type: boolean
                    caBundle:
                      description: >-
                        The CAs that sign the server's certificate, in PEM form, in a Secret or a ConfigMap of this
                        namespace. Defaults to the public CAs. Brokers reload a changed bundle.
                      type: object
                      x-kubernetes-validations:
                        - rule: has(self.secretName) != has(self.configMapName)
                          reason: FieldValueInvalid
                          message: name either a Secret (secretName) or a ConfigMap (configMapName)
                      properties:
                        secretName:
                          description: Name of the Secret.
                          type: string
                          minLength: 1
                          maxLength: 253
                        configMapName:
                          description: Name of the ConfigMap.
                          type: string
                          minLength: 1
                          maxLength: 253
                        key:
                          description: Key that holds the certificates.
                          type: string
                          minLength: 1
                          maxLength: 253
                          default: ca.crt
                    credentialsSecret:
                      description: >-
                        Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and optionally AWS_SESSION_TOKEN, or with a
                        key named credentials in the format of ~/.aws/credentials. For Azure it holds
                        AZURE_STORAGE_ACCOUNT_KEY, and for GCS GOOGLE_SERVICE_ACCOUNT_KEY. Brokers reload it when it
                        changes. If unset, brokers use the pod's identity; see spec.serviceAccount.
                      type: object
                      required: [name]
                      properties:
                        name:
                          description: Name of the Secret.
                          type: string
                          minLength: 1
                          maxLength: 253
                    scramCredentials:
                      description: >-
                        Whether the bucket holds the SCRAM keys of users that Kafka clients created, so that a restore
                        brings them back. Anyone who can read the bucket can then guess their passwords offline. Defaults
                        to Exclude.
                      type: string
                      enum: [Exclude, Include]
                bootstrap:
                  description: >-
                    Restores a new Cluster from the bucket before it serves clients. It has no effect on a cluster that
                    already has state, so it can stay in the manifest.
                  type: object
                  properties:
                    fromBucket:
                      description: >-
                        IfPresent restores the last cluster with this namespace and name, and starts empty if the bucket has
                        none. Required stalls instead of starting empty, and Never restores nothing. With spec.tiering, unset means
                        IfPresent, except that the restore first waits to see that the last cluster has stopped.
                      type: string
                      enum: [Never, IfPresent, Required]
                    clusterId:
                      description: Id of the cluster to restore instead. Remove it after the restore.
                      type: string
                      pattern: ^[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}$
                      maxLength: 36
                    asOf:
                      description: >-
                        Restore the cluster as the bucket had it at this time, such as "2026-12-27T13:55:00Z". It needs
                        an S3 bucket with versioning. Remove it after the restore.
                      type: string
                      format: date-time
                      pattern: ^\d{4}-\d\d-\d\d[Tt]\d\d:\d\d:\d\d(\.\d+)?([Zz]|[+-]\d\d:\d\d)$
                      maxLength: 40
                    replaces:
                      description: >-
                        Id of a cluster that has already replaced the source. It confirms that asOf, clusterId or source
                        leaves out that cluster's records.
                      type: string
                      pattern: ^[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}$
                      maxLength: 36
                    recoveryTarget:
                      description: >-
                        Point, the default, returns to the source's last restore point or tail, where every transaction is
                        whole. Newest restores everything that was uploaded, which may split transactions.
                      type: string
                      enum: [Point, Newest]
                    pointTime:
                      description: >-
                        Return to the restore point or tail of this time instead of the last one. With a point's time, no tail
                        is restored. A stalled restore names the time if the bucket has such a point. It needs recoveryTarget
                        Point. Remove it after the restore.
                      type: string
                      format: date-time
                      pattern: ^\d{4}-\d\d-\d\d[Tt]\d\d:\d\d:\d\d(\.\d+)?([Zz]|[+-]\d\d:\d\d)$
                      maxLength: 40
                    allowGaps:
                      description: >-
                        Leave out the records of missing or damaged objects instead of stalling. status.restore.missingRanges
                        lists them. Transactions with records in a gap are incomplete.
                      type: boolean
                    skipTopics:
                      description: Topics that are not restored, as NAME or NAME-ID.
                      type: array
                      maxItems: 1000
                      x-kubernetes-list-type: set
                      items:
                        type: string
                        minLength: 1
                        maxLength: 286
                    source:
                      description: >-
                        Another bucket or prefix to restore from. It is only read, and its cluster may be running. On the
                        server of spec.tiering, omitted fields other than prefix have the values of spec.tiering.
                      type: object
                      x-kubernetes-validations:
                        - rule: "!has(self.provider) || has(self.account) == (self.provider == 'Azure')"
                          fieldPath: .account
                          reason: FieldValueInvalid
                          message: source.account is required with provider Azure, and is not allowed with other providers
                      properties:
                        clusterRef:
                          description: >-
                            The Cluster to copy, if the prefix has several. Defaults to the one with this namespace and
                            name, or else to the only one.
                          type: object
                          required: [name]
                          properties:
                            name:
                              description: Name of the Cluster.
                              type: string
                              minLength: 1
                              maxLength: 40
                            namespace:
                              description: Its namespace. Defaults to this namespace.
                              type: string
                              minLength: 1
                              maxLength: 63
                        provider:
                          description: Provider of the bucket. Defaults to that of spec.tiering.
                          type: string
                          enum: [S3, Azure, GCS]
                          maxLength: 5
                        account:
                          description: Name of the Azure storage account.
                          type: string
                          pattern: ^[a-z0-9]{3,24}$
                          maxLength: 24
                        bucket:
                          description: Name of the bucket or Azure container.
                          type: string
                          pattern: ^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$
                          maxLength: 63
                        prefix:
                          description: Prefix of all keys, without a slash at either end.
                          type: string
                          pattern: ^[A-Za-z0-9._-]+(/[A-Za-z0-9._-]+)*$
                          maxLength: 512
                        endpointUrl:
                          description: Address of the bucket's server; unset means the provider's public cloud.
                          type: string
                          pattern: ^https?://
                          maxLength: 512
                        region:
                          description: Region of the bucket.
                          type: string
                          minLength: 1
                          maxLength: 64
                        pathStyle:
                          description: >-
                            Whether to use path-style URLs (endpoint/bucket) instead of virtual-hosted URLs
                            (bucket.endpoint). Defaults to true if endpointUrl is set.
                          type: boolean
                        caBundle:
                          description: >-
                            The CAs that sign the server's certificate, in PEM form, in a Secret or a ConfigMap of this
                            namespace. Defaults to the public CAs.
                          type: object
                          x-kubernetes-validations:
                            - rule: has(self.secretName) != has(self.configMapName)
                              reason: FieldValueInvalid
                              message: name either a Secret (secretName) or a ConfigMap (configMapName)
                          properties:
                            secretName:
                              description: Name of the Secret.
                              type: string
                              minLength: 1
                              maxLength: 253
                            configMapName:
                              description: Name of the ConfigMap.
                              type: string
                              minLength: 1
                              maxLength: 253
                            key:
                              description: Key that holds the certificates.
                              type: string
                              minLength: 1
                              maxLength: 253
                              default: ca.crt
                        credentialsSecret:
                          description: >-
                            Secret with the keys of spec.tiering.credentialsSecret. Permission to list and read is enough.
                          type: object
                          required: [name]
                          properties:
                            name:
                              description: Name of the Secret.
                              type: string
                              minLength: 1
                              maxLength: 253
                serviceAccount:
                  description: >-
                    ServiceAccount of the broker pods, through which a cloud provider can grant bucket access without a
                    Secret. By default the operator creates one. A change causes a rolling restart.
                  type: object
                  x-kubernetes-validations:
                    - rule: "!(has(self.name) && has(self.annotations))"
                      reason: FieldValueInvalid
                      message: >-
                        annotations are for the ServiceAccount that the operator creates; annotate an existing
                        ServiceAccount directly
                  properties:
                    name:
                      description: >-
                        An existing ServiceAccount in this namespace. The operator binds the broker Role to it and does
                        not modify it.
                      type: string
                      pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                      maxLength: 253
                    annotations:
                      description: >-
                        Annotations for the ServiceAccount that the operator creates, such as
                        eks.amazonaws.com/role-arn.
                      type: object
                      maxProperties: 32
                      additionalProperties:
                        type: string
                        maxLength: 2048
                authorization:
                  description: >-
                    Kafka ACLs, with which each operation needs a permission. If unset, ACLs are enforced, and the Secret
                    <name>-admin has the client settings of a generated super user. They are off if every listener has the
                    authentication none, and in `strandline dev`. A Cluster with both kinds of listener must set this field.
                    kafkaAdmin applies in either case.
                  type: object
                  required: [type]
                  properties:
                    type:
                      description: Authorizer type. simple is the built-in authorizer, which stores ACLs in the cluster.
                      type: string
                      enum: [simple]
                    superUsers:
                      description: >-
                        Users that bypass ACLs. For a client certificate, use its subject, such as CN=ops,O=Example. A
                        super user can create the first ACLs. List __admin to keep the generated super user.
                      type: array
                      maxItems: 100
                      x-kubernetes-list-type: set
                      items:
                        type: string
                        minLength: 1
                        maxLength: 512
                    allowEveryoneIfNoAclFound:
                      description: >-
                        Whether all users may access a resource that has no ACL. Use it while introducing ACLs to a
                        running cluster.
                      type: boolean
                      default: false
                allowedNamespaces:
                  description: >-
                    Other namespaces whose Users may belong to this Cluster. Anyone who can write Users there can grant
                    any permission in this Cluster.
                  type: array
                  maxItems: 100
                  x-kubernetes-list-type: set
                  items:
                    type: string
                    minLength: 1
                    maxLength: 63
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                tenants:
                  description: >-
                    Namespaces that may have Topics and Users in this Cluster, each confined to a name prefix. Requires
                    authorization without allowEveryoneIfNoAclFound. An entry that names a namespace precedes all selectors.
                  type: array
                  maxItems: 100
                  x-kubernetes-list-type: atomic
                  x-kubernetes-validations:
                    - rule: >-
                        self.all(a, !has(a.__namespace__) ||
                        self.exists_one(b, has(b.__namespace__) && b.__namespace__ == a.__namespace__))
                      reason: FieldValueInvalid
                      message: a namespace may have only one entry; merge its entries
                  items:
                    description: One namespace, or all namespaces with certain labels.
                    type: object
                    x-kubernetes-validations:
                      - rule: has(self.__namespace__) != has(self.namespaceSelector)
                        reason: FieldValueInvalid
                        message: set either namespace or namespaceSelector
                      - rule: >-
                          !has(self.namespaceSelector) || !has(self.prefix) || self.prefix == ''
                          || self.prefix.contains('<namespace>')
                        reason: FieldValueInvalid
                        message: each selected namespace needs its own prefix; put <namespace> into the prefix
                      - rule: "!has(self.namespaceSelector) || !has(self.transferFrom)"
                        reason: FieldValueInvalid
                        message: topics are transferred to one namespace; use namespace instead of namespaceSelector
                    properties:
                      namespace:
                        description: Name of the namespace. The tenant gets the topics without an owner under its prefix.
                        type: string
                        minLength: 1
                        maxLength: 63
                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      namespaceSelector: *selector
                      prefix:
                        description: >-
                          Start of the tenant's topic, group, transactional id and user names; "<namespace>." if unset.
                          Prefixes must not overlap. An empty prefix trusts the namespace with all topics that no other
                          tenant owns, and admits no Users.
                        type: string
                        maxLength: 128
                        pattern: ^(([a-zA-Z0-9]|<namespace>)([a-zA-Z0-9._-]|<namespace>)*)?$
                      transferFrom:
                        description: Former tenants whose topics this tenant takes over.
                        type: array
                        maxItems: 16
                        x-kubernetes-list-type: set
                        items:
                          type: string
                          minLength: 1
                          maxLength: 63
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      allowCompactOnly:
                        description: >-
                          Whether a tenant with a retention limit may have topics with cleanup.policy compact, which
                          that limit does not restrict. Kafka Streams and Kafka Connect need such topics. False if unset.
                        type: boolean
                      limits:
                        description: What each of the entry's tenants may use. An unset limit does not apply.
                        type: object
                        properties:
                          topics:
                            description: >-
                              Number of topics, including those that Kafka clients create. Together with deleted topics
                              that are not yet purged, a tenant may have twice as many.
                            type: integer
                            format: int64
                            minimum: 0
                          partitions:
                            description: >-
                              Number of partitions in all topics. Together with deleted topics that are not yet purged,
                              a tenant may have twice as many.
                            type: integer
                            format: int64
                            minimum: 0
                          retentionMs:
                            description: >-
                              Highest retention.ms of a topic. It replaces a higher default, also on existing topics.
                            type: integer
                            format: int64
                            minimum: 1
                          retentionBytes:
                            description: >-
                              Highest retention.bytes of a partition. It replaces a higher default, also on existing
                              topics.
                            type: integer
                            format: int64
                            minimum: 1
                          producerByteRate:
                            description: >-
                              Bytes per second that all users together may write to each broker.
                            type: integer
                            format: int64
                            minimum: 1
                          consumerByteRate:
                            description: >-
                              Bytes per second that all users together may read from each broker.
                            type: integer
                            format: int64
                            minimum: 1
                          users:
                            description: >-
                              Number of Users; 100 if unset.
                            type: integer
                            format: int64
                            minimum: 0
                kafkaAdmin:
                  description: >-
                    Which Topics Kafka clients may change: All, only those that Kafka clients created (CreatedByKafka),
                    or None. With None, clients can change only records and committed offsets. Use CreatedByKafka or
                    None if Topics are managed in Git.
                  type: string
                  enum: [All, CreatedByKafka, None]
                  default: All
                retentionGracePeriod:
                  description: >-
                    How long a manifest's change of retention.ms, retention.bytes or cleanup.policy waits if it deletes
                    records earlier, so that a revert can undo it. A duration such as 30m or 0s; 1h if unset. The
                    annotation strandline.io/approve-retention and the requests of Kafka clients apply a change at once.
                  type: string
                  pattern: ^([0-9]{1,6}(ms|s|m|h|d))+$
                  maxLength: 32
                config:
                  description: >-
                    Default topic configuration, with Kafka's names (retention.ms, min.insync.replicas, ...). A Topic's
                    config overrides it. Millisecond settings also accept durations (7d, 12h, 1h30m), and byte settings
                    accept sizes (64MiB, 1GB). Quote true, false and fractions. Cluster-wide settings also go here:
                    offsets.topic.num.partitions and offsets.topic.segment.bytes (new clusters only),
                    offsets.topic.replication.factor (default 3, limited by the number of brokers),
                    auto.leader.rebalance.enable, leader.imbalance.check.interval.seconds, slow.broker.demotion.enable, and
                    reassignment.max.partitions (concurrent partition moves).
                  type: object
                  maxProperties: 64
                  additionalProperties:
                    x-kubernetes-int-or-string: true
                    maxLength: 1024
                  # Written by `make manifests` from the broker's tables of settings:
                  x-kubernetes-validations:
                    - rule: >-
                        oldSelf.orValue({}) == self || self.all(k, k in ['cleanup.policy', 'compression.gzip.level',
                        'compression.lz4.level', 'compression.type', 'compression.zstd.level', 'delete.retention.ms',
                        'file.delete.delay.ms', 'flush.messages', 'flush.ms', 'follower.replication.throttled.replicas',
                        'index.interval.bytes', 'internal.segment.bytes', 'leader.replication.throttled.replicas',
                        'local.retention.bytes', 'local.retention.ms', 'max.compaction.lag.ms',
                        'max.decompressed.message.bytes', 'max.message.bytes', 'message.timestamp.after.max.ms',
                        'message.timestamp.before.max.ms', 'message.timestamp.type', 'min.cleanable.dirty.ratio',
                        'min.compaction.lag.ms', 'min.insync.replicas', 'preallocate', 'remote.copy.lag.bytes',
                        'remote.copy.lag.ms', 'remote.log.copy.disable', 'remote.log.delete.on.disable',
                        'remote.storage.enable', 'retention.bytes', 'retention.ms', 'segment.bytes',
                        'segment.index.bytes', 'segment.jitter.ms', 'segment.ms', 'unclean.leader.election.enable',
                        'offsets.topic.num.partitions', 'offsets.topic.replication.factor',
                        'offsets.topic.segment.bytes', 'transaction.state.log.num.partitions',
                        'transaction.state.log.replication.factor', 'transaction.state.log.min.isr',
                        'transaction.state.log.segment.bytes', 'share.coordinator.state.topic.num.partitions',
                        'share.coordinator.state.topic.replication.factor', 'share.coordinator.state.topic.min.isr',
                        'share.coordinator.state.topic.segment.bytes', 'auto.leader.rebalance.enable',
                        'leader.imbalance.check.interval.seconds', 'slow.broker.demotion.enable',
                        'load.imbalance.window.seconds', 'reassignment.max.partitions', 'cluster.max.partitions',
                        'broker.max.partitions', 'auto.create.topics.enable'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        unknown config name; Kafka's documentation of topic configurations has them all
                      messageExpression: >-
                        [self.filter(k, !(k in ['cleanup.policy', 'compression.gzip.level', 'compression.lz4.level',
                        'compression.type', 'compression.zstd.level', 'delete.retention.ms', 'file.delete.delay.ms',
                        'flush.messages', 'flush.ms', 'follower.replication.throttled.replicas', 'index.interval.bytes',
                        'internal.segment.bytes', 'leader.replication.throttled.replicas', 'local.retention.bytes',
                        'local.retention.ms', 'max.compaction.lag.ms', 'max.decompressed.message.bytes',
                        'max.message.bytes', 'message.timestamp.after.max.ms', 'message.timestamp.before.max.ms',
                        'message.timestamp.type', 'min.cleanable.dirty.ratio', 'min.compaction.lag.ms',
                        'min.insync.replicas', 'preallocate', 'remote.copy.lag.bytes', 'remote.copy.lag.ms',
                        'remote.log.copy.disable', 'remote.log.delete.on.disable', 'remote.storage.enable',
                        'retention.bytes', 'retention.ms', 'segment.bytes', 'segment.index.bytes', 'segment.jitter.ms',
                        'segment.ms', 'unclean.leader.election.enable', 'offsets.topic.num.partitions',
                        'offsets.topic.replication.factor', 'offsets.topic.segment.bytes',
                        'transaction.state.log.num.partitions', 'transaction.state.log.replication.factor',
                        'transaction.state.log.min.isr', 'transaction.state.log.segment.bytes',
                        'share.coordinator.state.topic.num.partitions',
                        'share.coordinator.state.topic.replication.factor', 'share.coordinator.state.topic.min.isr',
                        'share.coordinator.state.topic.segment.bytes', 'auto.leader.rebalance.enable',
                        'leader.imbalance.check.interval.seconds', 'slow.broker.demotion.enable',
                        'load.imbalance.window.seconds', 'reassignment.max.partitions', 'cluster.max.partitions',
                        'broker.max.partitions', 'auto.create.topics.enable']))[0]].map(k, 'unknown config name: ' + k +
                        [{'clea': 'cleanup.policy', 'comp': 'compression.gzip.level or compression.lz4.level or
                        compression.type or compression.zstd.level', 'dele': 'delete.retention.ms', 'file':
                        'file.delete.delay.ms', 'flus': 'flush.messages or flush.ms', 'foll':
                        'follower.replication.throttled.replicas', 'inde': 'index.interval.bytes', 'inte':
                        'internal.segment.bytes', 'lead': 'leader.replication.throttled.replicas or
                        leader.imbalance.check.interval.seconds', 'loca': 'local.retention.bytes or local.retention.ms',
                        'max.': 'max.compaction.lag.ms or max.decompressed.message.bytes or max.message.bytes', 'mess':
                        'message.timestamp.after.max.ms or message.timestamp.before.max.ms or message.timestamp.type',
                        'min.': 'min.cleanable.dirty.ratio or min.compaction.lag.ms or min.insync.replicas', 'prea':
                        'preallocate', 'remo': 'remote.copy.lag.bytes or remote.copy.lag.ms or remote.log.copy.disable
                        or remote.log.delete.on.disable or remote.storage.enable', 'rete': 'retention.bytes or
                        retention.ms', 'segm': 'segment.bytes or segment.index.bytes or segment.jitter.ms or
                        segment.ms', 'uncl': 'unclean.leader.election.enable', 'offs': 'offsets.topic.num.partitions or
                        offsets.topic.replication.factor or offsets.topic.segment.bytes', 'tran':
                        'transaction.state.log.num.partitions or transaction.state.log.replication.factor or
                        transaction.state.log.min.isr or transaction.state.log.segment.bytes', 'shar':
                        'share.coordinator.state.topic.num.partitions or
                        share.coordinator.state.topic.replication.factor or share.coordinator.state.topic.min.isr or
                        share.coordinator.state.topic.segment.bytes', 'auto': 'auto.leader.rebalance.enable or
                        auto.create.topics.enable', 'slow': 'slow.broker.demotion.enable', 'load':
                        'load.imbalance.window.seconds', 'reas': 'reassignment.max.partitions', 'clus':
                        'cluster.max.partitions', 'brok': 'broker.max.partitions'}].map(h, h.exists(p, k.startsWith(p))
                        ? ' (did you mean ' + h[h.filter(p, k.startsWith(p))[0]] + '?)' : '')[0])[0]
                    - rule: >-
                        oldSelf.orValue({}) == self || !('cleanup.policy' in self) ||
                        [string(self['cleanup.policy']).replace(' ', '')].all(x,
                        x.matches('^((compact|delete)(,(compact|delete))*)?$'))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        cleanup.policy: write a list of compact and delete
                    - rule: >-
                        oldSelf.orValue({}) == self || !('compression.gzip.level' in self) ||
                        [string(self['compression.gzip.level']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && (n == -1.0 || 1.0 <= n && n <= 9.0))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        compression.gzip.level: write a whole number; at least 1 and at most 9
                    - rule: >-
                        oldSelf.orValue({}) == self || !('compression.lz4.level' in self) ||
                        [string(self['compression.lz4.level']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 17.0)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        compression.lz4.level: write a whole number; at least 1 and at most 17
                    - rule: >-
                        oldSelf.orValue({}) == self || !('compression.type' in self) ||
                        [string(self['compression.type']).replace(' ', '')].all(x, x in ['uncompressed', 'zstd', 'lz4',
                        'snappy', 'gzip', 'producer'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        compression.type: write one of uncompressed, zstd, lz4, snappy, gzip, producer
                    - rule: >-
                        oldSelf.orValue({}) == self || !('compression.zstd.level' in self) ||
                        [string(self['compression.zstd.level']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && -131072.0 <= n && n <= 22.0)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        compression.zstd.level: write a whole number; at least -131072 and at most 22
                    - rule: >-
                        oldSelf.orValue({}) == self || !('delete.retention.ms' in self) ||
                        [string(self['delete.retention.ms']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0', '1',
                        '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 0.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) >= 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) >= duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        delete.retention.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at least 0
                    - rule: >-
                        oldSelf.orValue({}) == self || !('file.delete.delay.ms' in self) ||
                        [string(self['file.delete.delay.ms']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0',
                        '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 0.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) >= 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) >= duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        file.delete.delay.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at least 0
                    - rule: >-
                        oldSelf.orValue({}) == self || !('flush.messages' in self) ||
                        [string(self['flush.messages']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 9.223372036854776e+18)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        flush.messages: write a whole number; at least 1
                    - rule: >-
                        oldSelf.orValue({}) == self || !('flush.ms' in self) || [string(self['flush.ms']).replace(' ',
                        '')].all(x, [x.lowerAscii()].all(x, ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9',
                        '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 0.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) >= 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) >= duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        flush.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at least 0
                    - rule: >-
                        oldSelf.orValue({}) == self || !('follower.replication.throttled.replicas' in self) ||
                        [string(self['follower.replication.throttled.replicas']).replace(' ', '')].all(x,
                        x.matches('^([*]|[0-9]+:[0-9]+(,[0-9]+:[0-9]+)*)?$'))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        follower.replication.throttled.replicas: write * or a list of partition:broker
                    - rule: >-
                        oldSelf.orValue({}) == self || !('index.interval.bytes' in self) ||
                        [string(self['index.interval.bytes']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0',
                        '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 0.0 <= n && n <= 2147483647.0)) :
                        (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib', 'ki',
                        'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't', 'p'].filter(u,
                        x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b': 1.0, 'kib':
                        1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && 0.0 <= n && n <=
                        2147483647.0)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        index.interval.bytes: write bytes, or a size such as 64MiB (steps of 1024) or 1GB (steps of
                        1000); at least 0 and at most 2147483647
                    - rule: >-
                        oldSelf.orValue({}) == self || !('internal.segment.bytes' in self) ||
                        [string(self['internal.segment.bytes']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0',
                        '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 2147483647.0)) :
                        (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib', 'ki',
                        'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't', 'p'].filter(u,
                        x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b': 1.0, 'kib':
                        1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && 1.0 <= n && n <=
                        2147483647.0)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        internal.segment.bytes: write bytes, or a size such as 64MiB (steps of 1024) or 1GB (steps of
                        1000); at least 1 and at most 2147483647
                    - rule: >-
                        oldSelf.orValue({}) == self || !('leader.replication.throttled.replicas' in self) ||
                        [string(self['leader.replication.throttled.replicas']).replace(' ', '')].all(x,
                        x.matches('^([*]|[0-9]+:[0-9]+(,[0-9]+:[0-9]+)*)?$'))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        leader.replication.throttled.replicas: write * or a list of partition:broker
                    - rule: >-
                        oldSelf.orValue({}) == self || !('local.retention.bytes' in self) ||
                        [string(self['local.retention.bytes']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0',
                        '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && -2.0 <= n && n <= 9.223372036854776e+18)) :
                        (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib', 'ki',
                        'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't', 'p'].filter(u,
                        x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b': 1.0, 'kib':
                        1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && -2.0 <= n && n <=
                        9.223372036854776e+18)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        local.retention.bytes: write bytes, or a size such as 64MiB (steps of 1024) or 1GB (steps of
                        1000); at least -2
                    - rule: >-
                        oldSelf.orValue({}) == self || !('local.retention.ms' in self) ||
                        [string(self['local.retention.ms']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0', '1',
                        '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && -2.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) >= 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) >= duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        local.retention.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at least -2
                    - rule: >-
                        oldSelf.orValue({}) == self || !('max.compaction.lag.ms' in self) ||
                        [string(self['max.compaction.lag.ms']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0',
                        '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) > 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) > duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        max.compaction.lag.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at least 1
                    - rule: >-
                        oldSelf.orValue({}) == self || !('max.decompressed.message.bytes' in self) ||
                        [string(self['max.decompressed.message.bytes']).replace(' ', '')].all(x, [x.lowerAscii()].all(x,
                        ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 2147483639.0)) :
                        (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib', 'ki',
                        'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't', 'p'].filter(u,
                        x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b': 1.0, 'kib':
                        1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && 1.0 <= n && n <=
                        2147483639.0)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        max.decompressed.message.bytes: write bytes, or a size such as 64MiB (steps of 1024) or 1GB
                        (steps of 1000); at least 1 and at most 2147483639
                    - rule: >-
                        oldSelf.orValue({}) == self || !('max.message.bytes' in self) ||
                        [string(self['max.message.bytes']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0', '1',
                        '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 0.0 <= n && n <= 2147483647.0)) :
                        (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib', 'ki',
                        'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't', 'p'].filter(u,
                        x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b': 1.0, 'kib':
                        1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && 0.0 <= n && n <=
                        2147483647.0)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        max.message.bytes: write bytes, or a size such as 64MiB (steps of 1024) or 1GB (steps of 1000);
                        at least 0 and at most 2147483647
                    - rule: >-
                        oldSelf.orValue({}) == self || !('message.timestamp.after.max.ms' in self) ||
                        [string(self['message.timestamp.after.max.ms']).replace(' ', '')].all(x, [x.lowerAscii()].all(x,
                        ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 0.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) >= 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) >= duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        message.timestamp.after.max.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at
                        least 0
                    - rule: >-
                        oldSelf.orValue({}) == self || !('message.timestamp.before.max.ms' in self) ||
                        [string(self['message.timestamp.before.max.ms']).replace(' ', '')].all(x,
                        [x.lowerAscii()].all(x, ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c,
                        x.endsWith(c)) ? (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') &&
                        [double(x)].all(n, (n > 9.2e18 || n == double(int(n))) && 0.0 <= n && n <=
                        9.223372036854776e+18)) : ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0,
                        x.size() - 1)) >= 0.0) || (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) >=
                        duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        message.timestamp.before.max.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at
                        least 0
                    - rule: >-
                        oldSelf.orValue({}) == self || !('message.timestamp.type' in self) ||
                        [string(self['message.timestamp.type']).replace(' ', '')].all(x, x in ['CreateTime',
                        'LogAppendTime'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        message.timestamp.type: write one of CreateTime, LogAppendTime
                    - rule: >-
                        oldSelf.orValue({}) == self || !('min.cleanable.dirty.ratio' in self) ||
                        [string(self['min.cleanable.dirty.ratio']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && double(x) >= 0.0 &&
                        double(x) <= 1.0))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        min.cleanable.dirty.ratio: write a number from 0 to 1, in quotes: "0.5"
                    - rule: >-
                        oldSelf.orValue({}) == self || !('min.compaction.lag.ms' in self) ||
                        [string(self['min.compaction.lag.ms']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0',
                        '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 0.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) >= 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) >= duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        min.compaction.lag.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at least 0
                    - rule: >-
                        oldSelf.orValue({}) == self || !('min.insync.replicas' in self) ||
                        [string(self['min.insync.replicas']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 2147483647.0)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        min.insync.replicas: write a whole number; at least 1 and at most 2147483647
                    - rule: >-
                        oldSelf.orValue({}) == self || !('preallocate' in self) ||
                        [string(self['preallocate']).replace(' ', '')].all(x, x.lowerAscii() in ['true', 'false'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        preallocate: write true or false, in quotes
                    - rule: >-
                        oldSelf.orValue({}) == self || !('remote.copy.lag.bytes' in self) ||
                        [string(self['remote.copy.lag.bytes']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0',
                        '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && -1.0 <= n && n <= 9.223372036854776e+18)) :
                        (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib', 'ki',
                        'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't', 'p'].filter(u,
                        x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b': 1.0, 'kib':
                        1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && -1.0 <= n && n <=
                        9.223372036854776e+18)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        remote.copy.lag.bytes: write bytes, or a size such as 64MiB (steps of 1024) or 1GB (steps of
                        1000); at least -1
                    - rule: >-
                        oldSelf.orValue({}) == self || !('remote.copy.lag.ms' in self) ||
                        [string(self['remote.copy.lag.ms']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0', '1',
                        '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && -1.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) >= 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) >= duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        remote.copy.lag.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at least -1
                    - rule: >-
                        oldSelf.orValue({}) == self || !('remote.log.copy.disable' in self) ||
                        [string(self['remote.log.copy.disable']).replace(' ', '')].all(x, x.lowerAscii() in ['true',
                        'false'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        remote.log.copy.disable: write true or false, in quotes
                    - rule: >-
                        oldSelf.orValue({}) == self || !('remote.log.delete.on.disable' in self) ||
                        [string(self['remote.log.delete.on.disable']).replace(' ', '')].all(x, x.lowerAscii() in
                        ['true', 'false'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        remote.log.delete.on.disable: write true or false, in quotes
                    - rule: >-
                        oldSelf.orValue({}) == self || !('remote.storage.enable' in self) ||
                        [string(self['remote.storage.enable']).replace(' ', '')].all(x, x.lowerAscii() in ['true',
                        'false'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        remote.storage.enable: write true or false, in quotes
                    - rule: >-
                        oldSelf.orValue({}) == self || !('retention.bytes' in self) ||
                        [string(self['retention.bytes']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0', '1',
                        '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && -9.223372036854776e+18 <= n && n <= 9.223372036854776e+18))
                        : (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib',
                        'ki', 'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't',
                        'p'].filter(u, x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b':
                        1.0, 'kib': 1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && -9.223372036854776e+18 <= n
                        && n <= 9.223372036854776e+18)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        retention.bytes: write bytes, or a size such as 64MiB (steps of 1024) or 1GB (steps of 1000)
                    - rule: >-
                        oldSelf.orValue({}) == self || !('retention.ms' in self) ||
                        [string(self['retention.ms']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0', '1', '2',
                        '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && -1.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) >= 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) >= duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        retention.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at least -1
                    - rule: >-
                        oldSelf.orValue({}) == self || !('segment.bytes' in self) ||
                        [string(self['segment.bytes']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0', '1', '2',
                        '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1048576.0 <= n && n <= 2147483647.0)) :
                        (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib', 'ki',
                        'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't', 'p'].filter(u,
                        x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b': 1.0, 'kib':
                        1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && 1048576.0 <= n && n <=
                        2147483647.0)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        segment.bytes: write bytes, or a size such as 64MiB (steps of 1024) or 1GB (steps of 1000); at
                        least 1048576 and at most 2147483647
                    - rule: >-
                        oldSelf.orValue({}) == self || !('segment.index.bytes' in self) ||
                        [string(self['segment.index.bytes']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0', '1',
                        '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 4.0 <= n && n <= 2147483647.0)) :
                        (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib', 'ki',
                        'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't', 'p'].filter(u,
                        x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b': 1.0, 'kib':
                        1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && 4.0 <= n && n <=
                        2147483647.0)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        segment.index.bytes: write bytes, or a size such as 64MiB (steps of 1024) or 1GB (steps of
                        1000); at least 4 and at most 2147483647
                    - rule: >-
                        oldSelf.orValue({}) == self || !('segment.jitter.ms' in self) ||
                        [string(self['segment.jitter.ms']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0', '1',
                        '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 0.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) >= 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) >= duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        segment.jitter.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at least 0
                    - rule: >-
                        oldSelf.orValue({}) == self || !('segment.ms' in self) || [string(self['segment.ms']).replace('
                        ', '')].all(x, [x.lowerAscii()].all(x, ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9',
                        '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) > 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) > duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        segment.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at least 1
                    - rule: >-
                        oldSelf.orValue({}) == self || !('unclean.leader.election.enable' in self) ||
                        [string(self['unclean.leader.election.enable']).replace(' ', '')].all(x, x.lowerAscii() in
                        ['true', 'false'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        unclean.leader.election.enable: write true or false, in quotes
                    - rule: >-
                        oldSelf.orValue({}) == self || !('offsets.topic.num.partitions' in self) ||
                        [string(self['offsets.topic.num.partitions']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 10000.0)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        offsets.topic.num.partitions: write a whole number; at least 1 and at most 10000
                    - rule: >-
                        oldSelf.orValue({}) == self || !('offsets.topic.replication.factor' in self) ||
                        [string(self['offsets.topic.replication.factor']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 32767.0)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        offsets.topic.replication.factor: write a whole number; at least 1 and at most 32767
                    - rule: >-
                        oldSelf.orValue({}) == self || !('offsets.topic.segment.bytes' in self) ||
                        [string(self['offsets.topic.segment.bytes']).replace(' ', '')].all(x, [x.lowerAscii()].all(x,
                        ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1048576.0 <= n && n <= 2147483647.0)) :
                        (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib', 'ki',
                        'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't', 'p'].filter(u,
                        x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b': 1.0, 'kib':
                        1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && 1048576.0 <= n && n <=
                        2147483647.0)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        offsets.topic.segment.bytes: write bytes, or a size such as 64MiB (steps of 1024) or 1GB (steps
                        of 1000); at least 1048576 and at most 2147483647
                    - rule: >-
                        oldSelf.orValue({}) == self || !('transaction.state.log.num.partitions' in self) ||
                        [string(self['transaction.state.log.num.partitions']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 10000.0)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        transaction.state.log.num.partitions: write a whole number; at least 1 and at most 10000
                    - rule: >-
                        oldSelf.orValue({}) == self || !('transaction.state.log.replication.factor' in self) ||
                        [string(self['transaction.state.log.replication.factor']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 32767.0)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        transaction.state.log.replication.factor: write a whole number; at least 1 and at most 32767
                    - rule: >-
                        oldSelf.orValue({}) == self || !('transaction.state.log.min.isr' in self) ||
                        [string(self['transaction.state.log.min.isr']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 32767.0)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        transaction.state.log.min.isr: write a whole number; at least 1 and at most 32767
                    - rule: >-
                        oldSelf.orValue({}) == self || !('transaction.state.log.segment.bytes' in self) ||
                        [string(self['transaction.state.log.segment.bytes']).replace(' ', '')].all(x,
                        [x.lowerAscii()].all(x, ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c,
                        x.endsWith(c)) ? (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') &&
                        [double(x)].all(n, (n > 9.2e18 || n == double(int(n))) && 1048576.0 <= n && n <= 2147483647.0))
                        : (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib',
                        'ki', 'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't',
                        'p'].filter(u, x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b':
                        1.0, 'kib': 1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && 1048576.0 <= n && n <=
                        2147483647.0)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        transaction.state.log.segment.bytes: write bytes, or a size such as 64MiB (steps of 1024) or 1GB
                        (steps of 1000); at least 1048576 and at most 2147483647
                    - rule: >-
                        oldSelf.orValue({}) == self || !('share.coordinator.state.topic.num.partitions' in self) ||
                        [string(self['share.coordinator.state.topic.num.partitions']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 10000.0)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        share.coordinator.state.topic.num.partitions: write a whole number; at least 1 and at most 10000
                    - rule: >-
                        oldSelf.orValue({}) == self || !('share.coordinator.state.topic.replication.factor' in self) ||
                        [string(self['share.coordinator.state.topic.replication.factor']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 32767.0)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        share.coordinator.state.topic.replication.factor: write a whole number; at least 1 and at most
                        32767
                    - rule: >-
                        oldSelf.orValue({}) == self || !('share.coordinator.state.topic.min.isr' in self) ||
                        [string(self['share.coordinator.state.topic.min.isr']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 32767.0)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        share.coordinator.state.topic.min.isr: write a whole number; at least 1 and at most 32767
                    - rule: >-
                        oldSelf.orValue({}) == self || !('share.coordinator.state.topic.segment.bytes' in self) ||
                        [string(self['share.coordinator.state.topic.segment.bytes']).replace(' ', '')].all(x,
                        [x.lowerAscii()].all(x, ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c,
                        x.endsWith(c)) ? (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') &&
                        [double(x)].all(n, (n > 9.2e18 || n == double(int(n))) && 1048576.0 <= n && n <= 2147483647.0))
                        : (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib',
                        'ki', 'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't',
                        'p'].filter(u, x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b':
                        1.0, 'kib': 1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && 1048576.0 <= n && n <=
                        2147483647.0)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        share.coordinator.state.topic.segment.bytes: write bytes, or a size such as 64MiB (steps of
                        1024) or 1GB (steps of 1000); at least 1048576 and at most 2147483647
                    - rule: >-
                        oldSelf.orValue({}) == self || !('auto.leader.rebalance.enable' in self) ||
                        [string(self['auto.leader.rebalance.enable']).replace(' ', '')].all(x, x.lowerAscii() in
                        ['true', 'false'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        auto.leader.rebalance.enable: write true or false, in quotes
                    - rule: >-
                        oldSelf.orValue({}) == self || !('leader.imbalance.check.interval.seconds' in self) ||
                        [string(self['leader.imbalance.check.interval.seconds']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 86400.0)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        leader.imbalance.check.interval.seconds: write a whole number; at least 1 and at most 86400
                    - rule: >-
                        oldSelf.orValue({}) == self || !('slow.broker.demotion.enable' in self) ||
                        [string(self['slow.broker.demotion.enable']).replace(' ', '')].all(x, x.lowerAscii() in ['true',
                        'false'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        slow.broker.demotion.enable: write true or false, in quotes
                    - rule: >-
                        oldSelf.orValue({}) == self || !('load.imbalance.window.seconds' in self) ||
                        [string(self['load.imbalance.window.seconds']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 10.0 <= n && n <= 86400.0)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        load.imbalance.window.seconds: write a whole number; at least 10 and at most 86400
                    - rule: >-
                        oldSelf.orValue({}) == self || !('reassignment.max.partitions' in self) ||
                        [string(self['reassignment.max.partitions']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 10000.0)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        reassignment.max.partitions: write a whole number; at least 1 and at most 10000
                    - rule: >-
                        oldSelf.orValue({}) == self || !('cluster.max.partitions' in self) ||
                        [string(self['cluster.max.partitions']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 10000000.0)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        cluster.max.partitions: write a whole number; at least 1 and at most 10000000
                    - rule: >-
                        oldSelf.orValue({}) == self || !('broker.max.partitions' in self) ||
                        [string(self['broker.max.partitions']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 1000000.0)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        broker.max.partitions: write a whole number; at least 1 and at most 1000000
                    - rule: >-
                        oldSelf.orValue({}) == self || !('auto.create.topics.enable' in self) ||
                        [string(self['auto.create.topics.enable']).replace(' ', '')].all(x, x.lowerAscii() in ['true',
                        'false'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        auto.create.topics.enable: write true or false, in quotes
                  # (end of what is written)
                deletionPolicy:
                  description: >-
                    What happens to volumes and partitions when this object is deleted. Retain keeps them, so that
                    re-applying the Cluster restores it. Delete removes them.
                  type: string
                  enum: [Retain, Delete]
                  default: Retain
            status:
              description: Observed state. Updated at most every 15 s, or immediately when a condition changes.
              type: object
              default: {observedGeneration: -1} # Flux would take an object without a status for ready
              properties:
                observedGeneration:
                  description: Generation of spec that this status describes, or -1 before the first reconciliation.
                  type: integer
                  format: int64
                replicas:
                  description: Number of existing brokers.
                  type: integer
                  format: int32
                readyReplicas:
                  description: Number of running brokers.
                  type: integer
                  format: int32
                selector:
                  description: Label selector of the brokers, for the scale subresource.
                  type: string
                restore:
                  description: Progress and result of spec.bootstrap. Lists have at most 50 entries.
                  type: object
                  properties:
                    phase:
                      description: Pending, Restoring, Stalled, Completed, or Skipped if the cluster started empty.
                      type: string
                    reason:
                      description: Why the restore is stalled, in one word.
                      type: string
                    message:
                      description: The current step, the next step for a user, or a summary of the result.
                      type: string
                    sourceClusterId:
                      description: Id of the cluster that is restored.
                      type: string
                    liveClusterId:
                      description: Id of a cluster that was found alive. It is restored only if spec.bootstrap.fromBucket is set.
                      type: string
                    asOf:
                      description: The earlier time that is restored, from spec.bootstrap.asOf.
                      type: string
                      format: date-time
                    attempt:
                      description: Number of times that the copy has begun or resumed.
                      type: integer
                      format: int64
                    startTime:
                      description: When the copy first began.
                      type: string
                      format: date-time
                    completionTime:
                      description: When the restore completed.
                      type: string
                      format: date-time
                    progress:
                      description: Progress of the copy.
                      type: object
                      properties:
                        segmentsCopied:
                          description: Segments that were copied.
                          type: integer
                          format: int64
                        segmentsTotal:
                          description: Segments to copy.
                          type: integer
                          format: int64
                        bytesCopied:
                          description: Bytes that were copied.
                          type: integer
                          format: int64
                        bytesTotal:
                          description: Bytes to copy.
                          type: integer
                          format: int64
                    topics:
                      description: Number of restored topics.
                      type: integer
                      format: int64
                    partitions:
                      description: Number of their partitions.
                      type: integer
                      format: int64
                    groups:
                      description: Number of groups whose offsets were restored.
                      type: integer
                      format: int64
                    acls:
                      description: Number of restored ACLs that Kafka clients had created.
                      type: integer
                      format: int64
                    quotas:
                      description: Number of restored quotas that Kafka clients had created.
                      type: integer
                      format: int64
                    users:
                      description: Number of users whose SCRAM credentials were restored.
                      type: integer
                      format: int64
                    exactlyOnce:
                      description: Whether records and offsets are those of a flush with stopped applications.
                      type: boolean
                    point:
                      description: The restore point that the cluster returned to. It is absent if all uploads were restored.
                      type: object
                      properties:
                        time:
                          description: >-
                            Every transaction that was committed before this time is restored. With tails, it is the time of
                            the last one.
                          type: string
                          format: date-time
                        baseTime:
                          description: The time of the restore point that the tails continue. It is absent without tails.
                          type: string
                          format: date-time
                        tails:
                          description: The number of tails that were restored after the point. It is absent without tails.
                          type: integer
                        offsetsLeftBehind:
                          description: Uploaded records and transaction markers after the point, which only the source's prefix has.
                          type: integer
                          format: int64
                        uncoveredCount:
                          description: Partitions that the point does not cover. They came back with all uploads.
                          type: integer
                        uncovered:
                          description: Those partitions, by reason.
                          type: array
                          x-kubernetes-list-type: atomic
                          items:
                            type: string
                        deletedTopics:
                          description: Topics that the source deleted after the point, as NAME-ID.
                          type: array
                          x-kubernetes-list-type: atomic
                          items:
                            type: string
                    flushTime:
                      description: When the source's last completed flush was requested.
                      type: string
                      format: date-time
                    lastUploadTime:
                      description: Nothing was uploaded after this time. A leader change or a restart also advances it.
                      type: string
                      format: date-time
                    tailTime:
                      description: >-
                        Every record that was acknowledged before this time is restored, except in topics that tails do not
                        cover. It is absent without tails.
                      type: string
                      format: date-time
                    newestRecordTime:
                      description: The newest timestamp of a restored record, but no later than lastUploadTime.
                      type: string
                      format: date-time
                    accessStateTime:
                      description: When the source last recorded its ACLs, quotas and users.
                      type: string
                      format: date-time
                    knownGap:
                      description: >-
                        Offsets that are known to be missing. Records written after the last upload or the restore point are
                        not counted, so 0 does not mean that nothing was lost.
                      type: integer
                      format: int64
                    gaps:
                      description: The partitions with the largest known gaps.
                      type: array
                      x-kubernetes-list-type: atomic
                      items:
                        type: object
                        properties:
                          topic:
                            description: Name of the topic.
                            type: string
                          partition:
                            description: Number of the partition.
                            type: integer
                            format: int64
                          endOffset:
                            description: Where the restored log ends.
                            type: integer
                            format: int64
                          highWatermark:
                            description: The source's high watermark at its last upload.
                            type: integer
                            format: int64
                    missingRanges:
                      description: The first 50 ranges that allowGaps has left out. The log of the restore lists all.
                      type: array
                      x-kubernetes-list-type: atomic
                      items:
                        type: object
                        properties:
                          topic:
                            description: Name of the topic.
                            type: string
                          partition:
                            description: Number of the partition.
                            type: integer
                            format: int64
                          startOffset:
                            description: The first missing offset.
                            type: integer
                            format: int64
                          endOffset:
                            description: The offset after the last missing one.
                            type: integer
                            format: int64
                          openTransactions:
                            description: Committed transactions that began before the range, and may have lost records in it.
                            type: integer
                            format: int64
                    offsetsMovedBack:
                      description: Committed offsets that were beyond the restored log, and now point to its end.
                      type: integer
                      format: int64
                    emptyTopics:
                      description: Topics that were restored without records, because they were not uploaded.
                      type: array
                      x-kubernetes-list-type: atomic
                      items:
                        type: string
                    skippedTopics:
                      description: Topics that were deleted or are in skipTopics, as NAME-ID.
                      type: array
                      x-kubernetes-list-type: atomic
                      items:
                        type: string
                    usersWithoutPassword:
                      description: Users that Kafka clients created and that need a new password.
                      type: array
                      x-kubernetes-list-type: atomic
                      items:
                        type: string
                    sourceStillWriting:
                      description: Whether the source wrote to its bucket during the restore.
                      type: boolean
                    warnings:
                      description: What an administrator should check.
                      type: array
                      x-kubernetes-list-type: atomic
                      items:
                        type: string
                clusterId:
                  description: >-
                    Cluster id that clients see and the bucket uses. It is preserved if the Cluster is deleted and
                    applied again.
                  type: string
                restorePoint:
                  description: The newest restore point. It is absent if the cluster takes none.
                  type: object
                  properties:
                    time:
                      description: >-
                        The time to which a restore with the recovery target Point returns. With tails, it returns to this
                        time or later, because the field is renewed only once a minute.
                      type: string
                      format: date-time
                    intervalSeconds:
                      description: Time between two points.
                      type: integer
                      format: int64
                    tailIntervalSeconds:
                      description: Time between two tails. It is absent if the cluster takes none.
                      type: integer
                      format: int64
                    uncoveredCount:
                      description: Partitions that the point does not cover, without opted-out topics and unpromoted mirrors.
                      type: integer
                    uncovered:
                      description: Those partitions and the mirrored ones, by reason.
                      type: array
                      x-kubernetes-list-type: atomic
                      items:
                        type: string
                    message:
                      description: The same in words, and what keeps brokers from taking a new point or tail.
                      type: string
                flush:
                  description: The newest flush. Every new value of the annotation strandline.io/flush requests one.
                  type: object
                  properties:
                    request:
                      description: Value of the annotation.
                      type: string
                    phase:
                      description: Pending, Uploading, Verifying, Recording or Complete.
                      type: string
                    completedRequest:
                      description: Equals request once everything that was committed before it is in the bucket.
                      type: string
                    startTime:
                      description: When a broker started the flush.
                      type: string
                      format: date-time
                    completionTime:
                      description: When all records and group offsets were in the bucket.
                      type: string
                      format: date-time
                    pendingPartitions:
                      description: Number of partitions that are not uploaded yet.
                      type: integer
                      format: int32
                    problems:
                      description: What keeps the flush from completing. Brokers keep trying.
                      type: array
                      x-kubernetes-list-type: atomic
                      items:
                        type: string
                    quiescent:
                      description: Whether nothing was written during the flush, which a restore needs for exactly-once.
                      type: boolean
                    writtenAfter:
                      description: Whether brokers have seen a write after a quiescent flush.
                      type: boolean
                    optedOut:
                      description: The first 50 topics whose configuration keeps their records out of the bucket.
                      type: array
                      x-kubernetes-list-type: atomic
                      items:
                        type: string
                    optedOutCount:
                      description: Number of such topics.
                      type: integer
                      format: int32
                    skippedDeleted:
                      description: The first 50 deleted topics with offline partitions, which the flush did not wait for.
                      type: array
                      x-kubernetes-list-type: atomic
                      items:
                        type: string
                image:
                  description: Desired image of the brokers.
                  type: string
                bootstrap:
                  description: Bootstrap address of the first listener for clients inside the Kubernetes cluster.
                  type: string
                listeners:
                  description: Bootstrap addresses of each listener.
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name]
                  items:
                    type: object
                    required: [name, type]
                    properties:
                      name:
                        description: Name of the listener.
                        type: string
                      type:
                        description: Type of the listener.
                        type: string
                      bootstrap:
                        description: Bootstrap addresses. Unset until the listener has an address.
                        type: string
                      certificateExpiry:
                        description: When the certificate in the Secret expires. Set only with tls.issuer Operator.
                        type: string
                        format: date-time
                      dnsNames:
                        description: DNS names that the certificate of a listener with tls must cover.
                        type: array
                        x-kubernetes-list-type: atomic
                        items:
                          type: string
                      ipAddresses:
                        description: IP addresses that the certificate of a listener with tls must cover.
                        type: array
                        x-kubernetes-list-type: atomic
                        items:
                          type: string
                defaultAuthorization:
                  description: Whether the brokers enforce ACLs even while spec.authorization is unset.
                  type: boolean
                topics:
                  description: Number of topics, excluding internal topics.
                  type: integer
                  format: int32
                tenants:
                  description: The namespaces that hold a prefix, with their usage and limits.
                  type: array
                  x-kubernetes-list-type: atomic
                  items:
                    type: object
                    properties:
                      namespace:
                        description: Name of the namespace.
                        type: string
                      prefix:
                        description: The granted prefix.
                        type: string
                      usage:
                        description: Numbers of topics and partitions.
                        type: object
                        additionalProperties:
                          type: integer
                          format: int64
                      limits:
                        description: The limits from spec.tenants.
                        type: object
                        additionalProperties:
                          type: integer
                          format: int64
                internalTopics:
                  description: Number of partitions of each internal topic.
                  type: object
                  maxProperties: 8
                  additionalProperties:
                    type: integer
                    format: int32
                partitions:
                  description: Total number of partitions.
                  type: integer
                  format: int32
                underReplicated:
                  description: Number of partitions with at least one replica out of sync or missing.
                  type: integer
                  format: int32
                underMinIsr:
                  description: Number of partitions that reject acks=all writes because too few replicas are in sync.
                  type: integer
                  format: int32
                offline:
                  description: Number of partitions without a leader.
                  type: integer
                  format: int32
                reassigning:
                  description: Number of partitions with a running or queued reassignment.
                  type: integer
                  format: int32
                unprotected:
                  description: >-
                    Bytes not yet uploaded to the bucket, rounded up to a power of two. Unset if nothing is tiered.
                  type: string
                stored:
                  description: Bytes in the bucket, to two significant digits. Unset if nothing is tiered.
                  type: string
                risks:
                  description: The safeguards that the Cluster has given up. They do not affect its conditions.
                  type: array
                  x-kubernetes-list-type: atomic
                  maxItems: 32
                  items:
                    type: object
                    required: [reason, message]
                    properties:
                      reason:
                        description: OpenListener, NoBucket, OneCopy, NoZones or WeakerSetting.
                        type: string
                      message:
                        description: The choice and its consequence.
                        type: string
                problems:
                  description: What brokers report as wrong, with one entry for each reason. Unset if nothing is.
                  type: array
                  x-kubernetes-list-type: atomic
                  maxItems: 16
                  items:
                    type: object
                    required: [reason, message, nextStep]
                    properties:
                      reason:
                        description: Machine-readable reason in CamelCase.
                        type: string
                      message:
                        description: The affected partitions and brokers, and the cause of the oldest problem.
                        type: string
                      nextStep:
                        description: What to do.
                        type: string
                      since:
                        description: When the oldest problem was first reported.
                        type: string
                        format: date-time
                conditions:
                  description: Ready, Reconciling, Stalled, and conditions for specific problems.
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

---
# Source: strandline/crds/clusterstates.yaml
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

---
# Source: strandline/crds/mirrors.yaml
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

---
# Source: strandline/crds/partitionsets.yaml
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

---
# Source: strandline/crds/rebalances.yaml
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

---
# Source: strandline/crds/tables.yaml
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

---
# Source: strandline/crds/topics.yaml
# A topic of a Cluster, as users declare it.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: topics.strandline.io
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    argocd.argoproj.io/sync-wave: "-2"
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: strandline.io
  scope: Namespaced
  names:
    kind: Topic
    listKind: TopicList
    plural: topics
    singular: topic
    shortNames: [slt]
    categories: [strandline]
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - name: Ready
          type: string
          description: Whether every partition has a leader and the spec is in effect.
          jsonPath: .status.conditions[?(@.type=="Ready")].status
        - name: Partitions
          type: integer
          jsonPath: .status.partitions
        - name: Replicas
          type: integer
          jsonPath: .status.replicas
        - name: Under-Replicated
          type: integer
          description: Number of partitions with at least one replica out of sync.
          jsonPath: .status.underReplicated
        - name: Offline
          type: integer
          description: Number of partitions without a leader.
          jsonPath: .status.offline
        - name: Unprotected
          type: string
          description: Bytes not yet uploaded to the bucket, rounded up to a power of two.
          jsonPath: .status.unprotected
        - name: Stored
          type: string
          description: Bytes in the bucket.
          jsonPath: .status.stored
        - name: Age
          type: date
          jsonPath: .metadata.creationTimestamp
        - name: Size
          type: string
          description: Size of one replica of the topic, including data in the bucket.
          jsonPath: .status.size
        - name: Cluster
          type: string
          priority: 1
          jsonPath: .spec.clusterRef.name
        - name: Topic
          type: string
          priority: 1
          description: Name that Kafka clients use.
          jsonPath: .status.topicName
        - name: Reason
          type: string
          priority: 1
          description: Why the topic is not ready (with -o wide).
          jsonPath: .status.conditions[?(@.type=="Ready")].message
      schema:
        openAPIV3Schema:
          description: >-
            A Topic is a named, partitioned log in a Cluster. If Kubernetes does not allow its name (user_events), set
            spec.topicName. Deleting a Topic object keeps its records unless deletionPolicy is Delete.
          type: object
          required: [spec]
          x-kubernetes-validations:
            - rule: >-
                (has(self.spec.topicName) ? self.spec.topicName : self.metadata.name)
                == (has(oldSelf.spec.topicName) ? oldSelf.spec.topicName : oldSelf.metadata.name)
              fieldPath: .spec.topicName
              reason: FieldValueInvalid
              message: >-
                topicName is immutable, because records are stored under it; create a new Topic with the other name and
                copy the records
            - rule: >-
                !((has(self.spec.topicName) ? self.spec.topicName : self.metadata.name)
                in ['__consumer_offsets', '__transaction_state', '__share_group_state'])
              fieldPath: .spec.topicName
              reason: FieldValueForbidden
              message: this topic is internal and is created by the Cluster; choose another name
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
                  maxLength: 249
            spec:
              description: Desired state of the topic.
              type: object
              required: [clusterRef]
              x-kubernetes-validations:
                - rule: >-
                    !has(self.replicas) || !has(self.config) || !('min.insync.replicas' in self.config)
                    || !string(self.config['min.insync.replicas']).matches('^ *[0-9]{1,5}([.]0*)? *$')
                    || double(string(self.config['min.insync.replicas']).trim())
                    <= double(self.replicas)
                  fieldPath: .config
                  reason: FieldValueInvalid
                  message: >-
                    min.insync.replicas is above spec.replicas, so acks=all cannot get that many copies; lower
                    min.insync.replicas or raise replicas
              properties:
                clusterRef:
                  description: The Cluster that holds the topic. Immutable.
                  type: object
                  required: [name]
                  x-kubernetes-validations:
                    - rule: >-
                        (has(self.__namespace__) ? self.__namespace__ : '')
                        == (has(oldSelf.__namespace__) ? oldSelf.__namespace__ : '')
                      reason: FieldValueInvalid
                      message: >-
                        clusterRef is immutable, because records do not move between clusters; create a new Topic for
                        the other cluster
                  properties:
                    name:
                      description: Name of the Cluster object.
                      type: string
                      minLength: 1
                      maxLength: 253
                      x-kubernetes-validations:
                        - rule: self == oldSelf
                          reason: FieldValueInvalid
                          message: >-
                            clusterRef is immutable, because records do not move between clusters; create a new Topic
                            for the other cluster
                    namespace:
                      description: >-
                        Namespace of the Cluster, if it differs. The Topic's namespace must be one of its tenants.
                      type: string
                      minLength: 1
                      maxLength: 63
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                sharedWith:
                  description: >-
                    Namespaces of other tenants that may read this topic. It applies only to the Topic of a tenant.
                  type: array
                  maxItems: 100
                  x-kubernetes-list-type: set
                  items:
                    type: string
                    minLength: 1
                    maxLength: 63
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                topicName:
                  description: >-
                    Name that Kafka clients use. Defaults to metadata.name. Use it for names that Kubernetes does not
                    allow, such as those with capitals or underscores. For example, set "name: user-events" in metadata
                    and "topicName: user_events" here. Immutable.
                  type: string
                  pattern: ^[a-zA-Z0-9._-]+$
                  minLength: 1
                  maxLength: 249
                  x-kubernetes-validations:
                    - rule: self != '.' && self != '..'
                      reason: FieldValueInvalid
                      message: "a topic cannot be named '.' or '..'; choose another name"
                partitions:
                  description: Number of partitions. It can be increased but not decreased.
                  type: integer
                  format: int32
                  minimum: 1
                  maximum: 10000
                  default: 1
                  x-kubernetes-validations:
                    - rule: self >= oldSelf
                      reason: FieldValueInvalid
                      message: >-
                        partitions cannot be decreased, because the records of the removed ones would be lost; create a
                        new Topic with fewer partitions and copy the records
                replicas:
                  description: >-
                    Replication factor. If unset, a new topic gets the cluster's default_replication_factor (3, at most
                    the number of brokers), and an existing topic is not changed.
                  type: integer
                  format: int32
                  minimum: 1
                  maximum: 32767
                config:
                  description: >-
                    Topic configuration, with Kafka's names. Millisecond settings also accept durations (7d, 12h,
                    1h30m), and byte settings accept sizes (64MiB, 1GB). Quote true, false and fractions. Unset keys
                    default to the Cluster's config, and then to Kafka's defaults.
                  type: object
                  maxProperties: 64
                  additionalProperties:
                    x-kubernetes-int-or-string: true
                    maxLength: 1024
                  # Written by `make manifests` from the broker's tables of settings:
                  x-kubernetes-validations:
                    - rule: >-
                        oldSelf.orValue({}) == self || self.all(k, k in ['cleanup.policy', 'compression.gzip.level',
                        'compression.lz4.level', 'compression.type', 'compression.zstd.level', 'delete.retention.ms',
                        'errors.deadletterqueue.group.enable', 'file.delete.delay.ms', 'flush.messages', 'flush.ms',
                        'follower.replication.throttled.replicas', 'index.interval.bytes', 'internal.segment.bytes',
                        'leader.replication.throttled.replicas', 'local.retention.bytes', 'local.retention.ms',
                        'max.compaction.lag.ms', 'max.decompressed.message.bytes', 'max.message.bytes',
                        'message.timestamp.after.max.ms', 'message.timestamp.before.max.ms', 'message.timestamp.type',
                        'min.cleanable.dirty.ratio', 'min.compaction.lag.ms', 'min.insync.replicas', 'mirror.promoted',
                        'mirror.source', 'preallocate', 'remote.copy.lag.bytes', 'remote.copy.lag.ms',
                        'remote.log.copy.disable', 'remote.log.delete.on.disable', 'remote.storage.enable',
                        'retention.bytes', 'retention.ms', 'segment.bytes', 'segment.index.bytes', 'segment.jitter.ms',
                        'segment.ms', 'unclean.leader.election.enable'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        unknown config name; Kafka's documentation of topic configurations has them all
                      messageExpression: >-
                        [self.filter(k, !(k in ['cleanup.policy', 'compression.gzip.level', 'compression.lz4.level',
                        'compression.type', 'compression.zstd.level', 'delete.retention.ms',
                        'errors.deadletterqueue.group.enable', 'file.delete.delay.ms', 'flush.messages', 'flush.ms',
                        'follower.replication.throttled.replicas', 'index.interval.bytes', 'internal.segment.bytes',
                        'leader.replication.throttled.replicas', 'local.retention.bytes', 'local.retention.ms',
                        'max.compaction.lag.ms', 'max.decompressed.message.bytes', 'max.message.bytes',
                        'message.timestamp.after.max.ms', 'message.timestamp.before.max.ms', 'message.timestamp.type',
                        'min.cleanable.dirty.ratio', 'min.compaction.lag.ms', 'min.insync.replicas', 'mirror.promoted',
                        'mirror.source', 'preallocate', 'remote.copy.lag.bytes', 'remote.copy.lag.ms',
                        'remote.log.copy.disable', 'remote.log.delete.on.disable', 'remote.storage.enable',
                        'retention.bytes', 'retention.ms', 'segment.bytes', 'segment.index.bytes', 'segment.jitter.ms',
                        'segment.ms', 'unclean.leader.election.enable']))[0]].map(k, 'unknown config name: ' + k +
                        [{'clea': 'cleanup.policy', 'comp': 'compression.gzip.level or compression.lz4.level or
                        compression.type or compression.zstd.level', 'dele': 'delete.retention.ms', 'erro':
                        'errors.deadletterqueue.group.enable', 'file': 'file.delete.delay.ms', 'flus': 'flush.messages
                        or flush.ms', 'foll': 'follower.replication.throttled.replicas', 'inde': 'index.interval.bytes',
                        'inte': 'internal.segment.bytes', 'lead': 'leader.replication.throttled.replicas', 'loca':
                        'local.retention.bytes or local.retention.ms', 'max.': 'max.compaction.lag.ms or
                        max.decompressed.message.bytes or max.message.bytes', 'mess': 'message.timestamp.after.max.ms or
                        message.timestamp.before.max.ms or message.timestamp.type', 'min.': 'min.cleanable.dirty.ratio
                        or min.compaction.lag.ms or min.insync.replicas', 'mirr': 'mirror.promoted or mirror.source',
                        'prea': 'preallocate', 'remo': 'remote.copy.lag.bytes or remote.copy.lag.ms or
                        remote.log.copy.disable or remote.log.delete.on.disable or remote.storage.enable', 'rete':
                        'retention.bytes or retention.ms', 'segm': 'segment.bytes or segment.index.bytes or
                        segment.jitter.ms or segment.ms', 'uncl': 'unclean.leader.election.enable'}].map(h, h.exists(p,
                        k.startsWith(p)) ? ' (did you mean ' + h[h.filter(p, k.startsWith(p))[0]] + '?)' : '')[0])[0]
                    - rule: >-
                        oldSelf.orValue({}) == self || !('cleanup.policy' in self) ||
                        [string(self['cleanup.policy']).replace(' ', '')].all(x,
                        x.matches('^((compact|delete)(,(compact|delete))*)?$'))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        cleanup.policy: write a list of compact and delete
                    - rule: >-
                        oldSelf.orValue({}) == self || !('compression.gzip.level' in self) ||
                        [string(self['compression.gzip.level']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && (n == -1.0 || 1.0 <= n && n <= 9.0))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        compression.gzip.level: write a whole number; at least 1 and at most 9
                    - rule: >-
                        oldSelf.orValue({}) == self || !('compression.lz4.level' in self) ||
                        [string(self['compression.lz4.level']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 17.0)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        compression.lz4.level: write a whole number; at least 1 and at most 17
                    - rule: >-
                        oldSelf.orValue({}) == self || !('compression.type' in self) ||
                        [string(self['compression.type']).replace(' ', '')].all(x, x in ['uncompressed', 'zstd', 'lz4',
                        'snappy', 'gzip', 'producer'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        compression.type: write one of uncompressed, zstd, lz4, snappy, gzip, producer
                    - rule: >-
                        oldSelf.orValue({}) == self || !('compression.zstd.level' in self) ||
                        [string(self['compression.zstd.level']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && -131072.0 <= n && n <= 22.0)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        compression.zstd.level: write a whole number; at least -131072 and at most 22
                    - rule: >-
                        oldSelf.orValue({}) == self || !('delete.retention.ms' in self) ||
                        [string(self['delete.retention.ms']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0', '1',
                        '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 0.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) >= 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) >= duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        delete.retention.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at least 0
                    - rule: >-
                        oldSelf.orValue({}) == self || !('errors.deadletterqueue.group.enable' in self) ||
                        [string(self['errors.deadletterqueue.group.enable']).replace(' ', '')].all(x, x.lowerAscii() in
                        ['true', 'false'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        errors.deadletterqueue.group.enable: write true or false, in quotes
                    - rule: >-
                        oldSelf.orValue({}) == self || !('file.delete.delay.ms' in self) ||
                        [string(self['file.delete.delay.ms']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0',
                        '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 0.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) >= 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) >= duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        file.delete.delay.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at least 0
                    - rule: >-
                        oldSelf.orValue({}) == self || !('flush.messages' in self) ||
                        [string(self['flush.messages']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 9.223372036854776e+18)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        flush.messages: write a whole number; at least 1
                    - rule: >-
                        oldSelf.orValue({}) == self || !('flush.ms' in self) || [string(self['flush.ms']).replace(' ',
                        '')].all(x, [x.lowerAscii()].all(x, ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9',
                        '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 0.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) >= 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) >= duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        flush.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at least 0
                    - rule: >-
                        oldSelf.orValue({}) == self || !('follower.replication.throttled.replicas' in self) ||
                        [string(self['follower.replication.throttled.replicas']).replace(' ', '')].all(x,
                        x.matches('^([*]|[0-9]+:[0-9]+(,[0-9]+:[0-9]+)*)?$'))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        follower.replication.throttled.replicas: write * or a list of partition:broker
                    - rule: >-
                        oldSelf.orValue({}) == self || !('index.interval.bytes' in self) ||
                        [string(self['index.interval.bytes']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0',
                        '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 0.0 <= n && n <= 2147483647.0)) :
                        (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib', 'ki',
                        'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't', 'p'].filter(u,
                        x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b': 1.0, 'kib':
                        1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && 0.0 <= n && n <=
                        2147483647.0)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        index.interval.bytes: write bytes, or a size such as 64MiB (steps of 1024) or 1GB (steps of
                        1000); at least 0 and at most 2147483647
                    - rule: >-
                        oldSelf.orValue({}) == self || !('internal.segment.bytes' in self) ||
                        [string(self['internal.segment.bytes']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0',
                        '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 2147483647.0)) :
                        (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib', 'ki',
                        'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't', 'p'].filter(u,
                        x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b': 1.0, 'kib':
                        1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && 1.0 <= n && n <=
                        2147483647.0)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        internal.segment.bytes: write bytes, or a size such as 64MiB (steps of 1024) or 1GB (steps of
                        1000); at least 1 and at most 2147483647
                    - rule: >-
                        oldSelf.orValue({}) == self || !('leader.replication.throttled.replicas' in self) ||
                        [string(self['leader.replication.throttled.replicas']).replace(' ', '')].all(x,
                        x.matches('^([*]|[0-9]+:[0-9]+(,[0-9]+:[0-9]+)*)?$'))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        leader.replication.throttled.replicas: write * or a list of partition:broker
                    - rule: >-
                        oldSelf.orValue({}) == self || !('local.retention.bytes' in self) ||
                        [string(self['local.retention.bytes']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0',
                        '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && -2.0 <= n && n <= 9.223372036854776e+18)) :
                        (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib', 'ki',
                        'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't', 'p'].filter(u,
                        x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b': 1.0, 'kib':
                        1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && -2.0 <= n && n <=
                        9.223372036854776e+18)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        local.retention.bytes: write bytes, or a size such as 64MiB (steps of 1024) or 1GB (steps of
                        1000); at least -2
                    - rule: >-
                        oldSelf.orValue({}) == self || !('local.retention.ms' in self) ||
                        [string(self['local.retention.ms']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0', '1',
                        '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && -2.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) >= 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) >= duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        local.retention.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at least -2
                    - rule: >-
                        oldSelf.orValue({}) == self || !('max.compaction.lag.ms' in self) ||
                        [string(self['max.compaction.lag.ms']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0',
                        '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) > 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) > duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        max.compaction.lag.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at least 1
                    - rule: >-
                        oldSelf.orValue({}) == self || !('max.decompressed.message.bytes' in self) ||
                        [string(self['max.decompressed.message.bytes']).replace(' ', '')].all(x, [x.lowerAscii()].all(x,
                        ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 2147483639.0)) :
                        (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib', 'ki',
                        'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't', 'p'].filter(u,
                        x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b': 1.0, 'kib':
                        1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && 1.0 <= n && n <=
                        2147483639.0)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        max.decompressed.message.bytes: write bytes, or a size such as 64MiB (steps of 1024) or 1GB
                        (steps of 1000); at least 1 and at most 2147483639
                    - rule: >-
                        oldSelf.orValue({}) == self || !('max.message.bytes' in self) ||
                        [string(self['max.message.bytes']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0', '1',
                        '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 0.0 <= n && n <= 2147483647.0)) :
                        (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib', 'ki',
                        'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't', 'p'].filter(u,
                        x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b': 1.0, 'kib':
                        1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && 0.0 <= n && n <=
                        2147483647.0)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        max.message.bytes: write bytes, or a size such as 64MiB (steps of 1024) or 1GB (steps of 1000);
                        at least 0 and at most 2147483647
                    - rule: >-
                        oldSelf.orValue({}) == self || !('message.timestamp.after.max.ms' in self) ||
                        [string(self['message.timestamp.after.max.ms']).replace(' ', '')].all(x, [x.lowerAscii()].all(x,
                        ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 0.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) >= 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) >= duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        message.timestamp.after.max.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at
                        least 0
                    - rule: >-
                        oldSelf.orValue({}) == self || !('message.timestamp.before.max.ms' in self) ||
                        [string(self['message.timestamp.before.max.ms']).replace(' ', '')].all(x,
                        [x.lowerAscii()].all(x, ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c,
                        x.endsWith(c)) ? (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') &&
                        [double(x)].all(n, (n > 9.2e18 || n == double(int(n))) && 0.0 <= n && n <=
                        9.223372036854776e+18)) : ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0,
                        x.size() - 1)) >= 0.0) || (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) >=
                        duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        message.timestamp.before.max.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at
                        least 0
                    - rule: >-
                        oldSelf.orValue({}) == self || !('message.timestamp.type' in self) ||
                        [string(self['message.timestamp.type']).replace(' ', '')].all(x, x in ['CreateTime',
                        'LogAppendTime'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        message.timestamp.type: write one of CreateTime, LogAppendTime
                    - rule: >-
                        oldSelf.orValue({}) == self || !('min.cleanable.dirty.ratio' in self) ||
                        [string(self['min.cleanable.dirty.ratio']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && double(x) >= 0.0 &&
                        double(x) <= 1.0))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        min.cleanable.dirty.ratio: write a number from 0 to 1, in quotes: "0.5"
                    - rule: >-
                        oldSelf.orValue({}) == self || !('min.compaction.lag.ms' in self) ||
                        [string(self['min.compaction.lag.ms']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0',
                        '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 0.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) >= 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) >= duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        min.compaction.lag.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at least 0
                    - rule: >-
                        oldSelf.orValue({}) == self || !('min.insync.replicas' in self) ||
                        [string(self['min.insync.replicas']).replace(' ', '')].all(x,
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 2147483647.0)))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        min.insync.replicas: write a whole number; at least 1 and at most 2147483647
                    - rule: >-
                        oldSelf.orValue({}) == self || !('mirror.promoted' in self) ||
                        [string(self['mirror.promoted']).replace(' ', '')].all(x, x.lowerAscii() in ['true', 'false'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        mirror.promoted: write true or false, in quotes
                    - rule: >-
                        oldSelf.orValue({}) == self || !('mirror.source' in self) ||
                        [string(self['mirror.source']).replace(' ', '')].all(x,
                        x.matches('^([A-Za-z0-9_.:=+-]{1,128}/[A-Za-z0-9_-]{22})?$'))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        mirror.source: write CLUSTER-ID/TOPIC-ID of the source, as strandline mirror plan prints it
                    - rule: >-
                        oldSelf.orValue({}) == self || !('preallocate' in self) ||
                        [string(self['preallocate']).replace(' ', '')].all(x, x.lowerAscii() in ['true', 'false'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        preallocate: write true or false, in quotes
                    - rule: >-
                        oldSelf.orValue({}) == self || !('remote.copy.lag.bytes' in self) ||
                        [string(self['remote.copy.lag.bytes']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0',
                        '1', '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && -1.0 <= n && n <= 9.223372036854776e+18)) :
                        (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib', 'ki',
                        'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't', 'p'].filter(u,
                        x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b': 1.0, 'kib':
                        1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && -1.0 <= n && n <=
                        9.223372036854776e+18)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        remote.copy.lag.bytes: write bytes, or a size such as 64MiB (steps of 1024) or 1GB (steps of
                        1000); at least -1
                    - rule: >-
                        oldSelf.orValue({}) == self || !('remote.copy.lag.ms' in self) ||
                        [string(self['remote.copy.lag.ms']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0', '1',
                        '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && -1.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) >= 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) >= duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        remote.copy.lag.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at least -1
                    - rule: >-
                        oldSelf.orValue({}) == self || !('remote.log.copy.disable' in self) ||
                        [string(self['remote.log.copy.disable']).replace(' ', '')].all(x, x.lowerAscii() in ['true',
                        'false'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        remote.log.copy.disable: write true or false, in quotes
                    - rule: >-
                        oldSelf.orValue({}) == self || !('remote.log.delete.on.disable' in self) ||
                        [string(self['remote.log.delete.on.disable']).replace(' ', '')].all(x, x.lowerAscii() in
                        ['true', 'false'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        remote.log.delete.on.disable: write true or false, in quotes
                    - rule: >-
                        oldSelf.orValue({}) == self || !('remote.storage.enable' in self) ||
                        [string(self['remote.storage.enable']).replace(' ', '')].all(x, x.lowerAscii() in ['true',
                        'false'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        remote.storage.enable: write true or false, in quotes
                    - rule: >-
                        oldSelf.orValue({}) == self || !('retention.bytes' in self) ||
                        [string(self['retention.bytes']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0', '1',
                        '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && -9.223372036854776e+18 <= n && n <= 9.223372036854776e+18))
                        : (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib',
                        'ki', 'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't',
                        'p'].filter(u, x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b':
                        1.0, 'kib': 1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && -9.223372036854776e+18 <= n
                        && n <= 9.223372036854776e+18)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        retention.bytes: write bytes, or a size such as 64MiB (steps of 1024) or 1GB (steps of 1000)
                    - rule: >-
                        oldSelf.orValue({}) == self || !('retention.ms' in self) ||
                        [string(self['retention.ms']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0', '1', '2',
                        '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && -1.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) >= 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) >= duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        retention.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at least -1
                    - rule: >-
                        oldSelf.orValue({}) == self || !('segment.bytes' in self) ||
                        [string(self['segment.bytes']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0', '1', '2',
                        '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1048576.0 <= n && n <= 2147483647.0)) :
                        (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib', 'ki',
                        'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't', 'p'].filter(u,
                        x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b': 1.0, 'kib':
                        1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && 1048576.0 <= n && n <=
                        2147483647.0)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        segment.bytes: write bytes, or a size such as 64MiB (steps of 1024) or 1GB (steps of 1000); at
                        least 1048576 and at most 2147483647
                    - rule: >-
                        oldSelf.orValue({}) == self || !('segment.index.bytes' in self) ||
                        [string(self['segment.index.bytes']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0', '1',
                        '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 4.0 <= n && n <= 2147483647.0)) :
                        (x.matches('^[0-9]+([.][0-9]+)?(b|[kmgtp]i?b?)$') && [['kib', 'mib', 'gib', 'tib', 'pib', 'ki',
                        'mi', 'gi', 'ti', 'pi', 'kb', 'mb', 'gb', 'tb', 'pb', 'b', 'k', 'm', 'g', 't', 'p'].filter(u,
                        x.endsWith(u))[0]].all(u, [double(x.substring(0, x.size() - u.size())) * {'b': 1.0, 'kib':
                        1024.0, 'ki': 1024.0, 'mib': 1048576.0, 'mi': 1048576.0, 'gib': 1073741824.0, 'gi':
                        1073741824.0, 'tib': 1099511627776.0, 'ti': 1099511627776.0, 'pib': 1125899906842624.0, 'pi':
                        1125899906842624.0, 'kb': 1000.0, 'k': 1000.0, 'mb': 1000000.0, 'm': 1000000.0, 'gb':
                        1000000000.0, 'g': 1000000000.0, 'tb': 1000000000000.0, 't': 1000000000000.0, 'pb':
                        1000000000000000.0, 'p': 1000000000000000.0}[u]].all(n, n >= 0.0 && 4.0 <= n && n <=
                        2147483647.0)))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        segment.index.bytes: write bytes, or a size such as 64MiB (steps of 1024) or 1GB (steps of
                        1000); at least 4 and at most 2147483647
                    - rule: >-
                        oldSelf.orValue({}) == self || !('segment.jitter.ms' in self) ||
                        [string(self['segment.jitter.ms']).replace(' ', '')].all(x, [x.lowerAscii()].all(x, ['0', '1',
                        '2', '3', '4', '5', '6', '7', '8', '9', '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 0.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) >= 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) >= duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        segment.jitter.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at least 0
                    - rule: >-
                        oldSelf.orValue({}) == self || !('segment.ms' in self) || [string(self['segment.ms']).replace('
                        ', '')].all(x, [x.lowerAscii()].all(x, ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9',
                        '.'].exists(c, x.endsWith(c)) ?
                        (x.matches('^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,2})?$') && [double(x)].all(n, (n
                        > 9.2e18 || n == double(int(n))) && 1.0 <= n && n <= 9.223372036854776e+18)) :
                        ((x.matches('^[0-9]+([.][0-9]+)?[dw]$') && double(x.substring(0, x.size() - 1)) > 0.0) ||
                        (x.matches('^([0-9]+([.][0-9]+)?(ms|[hms]))+$') && duration(x) > duration('0s')))))
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        segment.ms: write milliseconds, or a time such as 30s, 12h, 7d or 1h30m; at least 1
                    - rule: >-
                        oldSelf.orValue({}) == self || !('unclean.leader.election.enable' in self) ||
                        [string(self['unclean.leader.election.enable']).replace(' ', '')].all(x, x.lowerAscii() in
                        ['true', 'false'])
                      optionalOldSelf: true
                      reason: FieldValueInvalid
                      message: >-
                        unclean.leader.election.enable: write true or false, in quotes
                  # (end of what is written)
                deletionPolicy:
                  description: >-
                    What happens to the records when this object is deleted. Retain keeps the topic, and re-applying the
                    Topic adopts it again. Delete hides it from clients immediately and purges it after
                    deletionGracePeriod, unless another Topic in this namespace declares the same topic.
                  type: string
                  enum: [Retain, Delete]
                  default: Retain
                deletionGracePeriod:
                  description: >-
                    How long a deleted topic can be restored by re-applying it with the annotation
                    strandline.io/undelete. A duration such as 24h, 90m or 7d.
                  type: string
                  pattern: ^([0-9]{1,6}(ms|s|m|h|d))+$
                  maxLength: 32
                  default: 24h
            status:
              description: Observed state. Updated at most every 15 s, or immediately when a condition changes.
              type: object
              default: {observedGeneration: -1} # Flux would take an object without a status for ready
              properties:
                observedGeneration:
                  description: Generation of spec that this status describes, or -1 before the first reconciliation.
                  type: integer
                  format: int64
                topicName:
                  description: Name that Kafka clients use.
                  type: string
                topicId:
                  description: Id of the topic (a UUID). A topic that is recreated under the same name gets a new id.
                  type: string
                partitions:
                  description: Current number of partitions.
                  type: integer
                  format: int32
                replicas:
                  description: Current replication factor.
                  type: integer
                  format: int32
                underReplicated:
                  description: Number of partitions with at least one replica out of sync or missing.
                  type: integer
                  format: int32
                underMinIsr:
                  description: Number of partitions that reject acks=all writes because too few replicas are in sync.
                  type: integer
                  format: int32
                offline:
                  description: Number of partitions without a leader.
                  type: integer
                  format: int32
                reassigning:
                  description: Number of partitions with a running or queued reassignment.
                  type: integer
                  format: int32
                size:
                  description: >-
                    Size of one replica of the topic, including data in the bucket, to two significant digits. Updated
                    about once a minute.
                  type: string
                unprotected:
                  description: >-
                    Bytes not yet uploaded to the bucket, rounded up to a power of two. Unset if nothing is tiered.
                  type: string
                stored:
                  description: Bytes in the bucket, to two significant digits. Unset if nothing is tiered.
                  type: string
                verified:
                  description: When scrubs last checked the whole topic. A time is updated at most once an hour.
                  type: object
                  properties:
                    volume:
                      description: Every replica has been verified since this time. Unset until all have been.
                      type: string
                      format: date-time
                    bucket:
                      description: Every partition in the bucket has been verified since this time. Unset until all have been.
                      type: string
                      format: date-time
                repaired:
                  description: The five most recent repairs of damaged or missing copies, newest first.
                  type: array
                  x-kubernetes-list-type: atomic
                  maxItems: 5
                  items:
                    type: object
                    required: [time, partition, broker, tier, message]
                    properties:
                      time:
                        description: When the broker reported it.
                        type: string
                        format: date-time
                      partition:
                        description: Number of the partition.
                        type: integer
                        format: int32
                      broker:
                        description: Id of the broker.
                        type: integer
                        format: int32
                      tier:
                        description: Where the damaged or missing copy was.
                        type: string
                        enum: [volume, bucket]
                      message:
                        description: The affected records or file.
                        type: string
                lost:
                  description: The five most recent losses of records that had no good copy, newest first.
                  type: array
                  x-kubernetes-list-type: atomic
                  maxItems: 5
                  items:
                    type: object
                    required: [time, partition, broker, tier, message]
                    properties:
                      time:
                        description: When the broker reported it.
                        type: string
                        format: date-time
                      partition:
                        description: Number of the partition.
                        type: integer
                        format: int32
                      broker:
                        description: Id of the broker.
                        type: integer
                        format: int32
                      tier:
                        description: Where the damaged or missing copy was.
                        type: string
                        enum: [volume, bucket]
                      message:
                        description: The affected records or file.
                        type: string
                problems:
                  description: What brokers report as wrong, with one entry for each reason. Unset if nothing is.
                  type: array
                  x-kubernetes-list-type: atomic
                  maxItems: 16
                  items:
                    type: object
                    required: [reason, message, nextStep]
                    properties:
                      reason:
                        description: Machine-readable reason in CamelCase.
                        type: string
                      message:
                        description: The affected partitions and brokers, and the cause of the oldest problem.
                        type: string
                      nextStep:
                        description: What to do.
                        type: string
                      since:
                        description: When the oldest problem was first reported.
                        type: string
                        format: date-time
                conditions:
                  description: Ready, Reconciling, Stalled, and conditions for specific problems.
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

---
# Source: strandline/crds/users.yaml
# A user of a Cluster, with its authentication, ACLs, quotas and group configs.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: users.strandline.io
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    argocd.argoproj.io/sync-wave: "-2"
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: strandline.io
  scope: Namespaced
  names:
    kind: User
    listKind: UserList
    plural: users
    singular: user
    shortNames: [slu]
    categories: [strandline]
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - name: Ready
          type: string
          description: Whether the user can authenticate and its ACLs are in effect.
          jsonPath: .status.conditions[?(@.type=="Ready")].status
        - name: Username
          type: string
          description: Name with which clients authenticate.
          jsonPath: .status.username
        - name: Authentication
          type: string
          jsonPath: .spec.authentication.type
        - name: Cluster
          type: string
          jsonPath: .spec.clusterRef.name
        - name: Age
          type: date
          jsonPath: .metadata.creationTimestamp
        - name: Reason
          type: string
          priority: 1
          description: Location of the password, or why the user is not ready (with -o wide).
          jsonPath: .status.conditions[?(@.type=="Ready")].message
      schema:
        openAPIV3Schema:
          description: >-
            A User is a client identity in a Cluster. The operator stores its generated or supplied password, with the
            client settings, in a Secret of the same name. Deleting the User closes its connections.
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
              description: Desired state of the user.
              type: object
              required: [clusterRef]
              x-kubernetes-validations:
                - rule: has(self.authentication) || (has(self.serviceAccountName) && !has(self.username))
                  fieldPath: .authentication
                  reason: FieldValueRequired
                  message: set authentication.type, or set serviceAccountName and no username
                - rule: >-
                    !has(self.authentication) ||
                    self.authentication.type == 'tls' || !has(self.username) || !(self.username.contains('=') ||
                    (self.username.startsWith('system:') && !(self.authentication.type == 'oauth' &&
                    self.username.startsWith('system:serviceaccount:'))) || self.username.startsWith('__') || self.username
                    in ['*', 'ANONYMOUS'])
                  reason: FieldValueInvalid
                  message: >-
                    username is reserved: names with "=", system:..., __..., ANONYMOUS and * identify certificates,
                    Kubernetes accounts, brokers, unauthenticated clients and all users
                - rule: >-
                    !has(self.authentication) ||
                    self.authentication.type != 'tls' || (has(self.username) && self.username.contains('='))
                  reason: FieldValueInvalid
                  message: >-
                    for authentication by tls, username is the subject of the client's certificate, such as
                    CN=orders,O=Example
                - rule: >-
                    !has(self.authentication) ||
                    (self.authentication.type == 'oauth') == has(self.serviceAccountName) || has(self.username)
                  reason: FieldValueInvalid
                  message: >-
                    authentication by oauth needs serviceAccountName, or the token's subject as username; other types do
                    not accept serviceAccountName
                - rule: >-
                    !has(self.authentication) ||
                    !has(self.serviceAccountName) || (self.authentication.type == 'oauth' && !has(self.username))
                  reason: FieldValueInvalid
                  message: serviceAccountName is for authentication by oauth, in place of username
              properties:
                clusterRef:
                  description: The Cluster that the user belongs to.
                  type: object
                  required: [name]
                  x-kubernetes-validations:
                    - rule: self == oldSelf
                      reason: FieldValueInvalid
                      message: clusterRef is immutable; create another User for the other Cluster
                  properties:
                    name:
                      description: Name of the Cluster.
                      type: string
                      minLength: 1
                      maxLength: 63
                    namespace:
                      description: >-
                        Namespace of the Cluster, if it differs. The User's namespace must be one of its tenants, or be
                        in its allowedNamespaces.
                      type: string
                      minLength: 1
                      maxLength: 63
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                username:
                  description: >-
                    Name with which clients authenticate. Defaults to metadata.name. For type tls, it is the
                    certificate's subject.
                  type: string
                  minLength: 1
                  maxLength: 255
                serviceAccountName:
                  description: >-
                    The ServiceAccount in this namespace whose pods authenticate as this user. It implies authentication
                    by oauth, and need not exist yet.
                  type: string
                  minLength: 1
                  maxLength: 253
                  pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                access:
                  description: >-
                    Tenant allows everything on the topics, groups and transactional ids under the tenant's prefix, and
                    Read on the topics that other tenants share with it. authorization.acls can add Deny rules.
                  type: string
                  enum: [Tenant]
                authentication:
                  description: How clients authenticate as this user.
                  type: object
                  required: [type]
                  x-kubernetes-validations:
                    - rule: self.type == 'scram-sha-512' || !has(self.password)
                      reason: FieldValueInvalid
                      message: password applies only to type scram-sha-512; remove it, or change the type
                  properties:
                    type:
                      description: >-
                        scram-sha-512: a password. tls: a certificate signed by your CA. oauth: a token, such
                        as a ServiceAccount token. With tls and oauth, the operator generates no credentials.
                      type: string
                      enum: [scram-sha-512, tls, oauth]
                    password:
                      description: An existing password, as in Strimzi's KafkaUser. If unset, the operator generates one.
                      type: object
                      required: [valueFrom]
                      properties:
                        valueFrom:
                          description: Where the password is stored.
                          type: object
                          required: [secretKeyRef]
                          properties:
                            secretKeyRef:
                              description: >-
                                A Secret in the User's namespace with the label strandline.io/password-source=true. Removing
                                the Secret, the label or the key revokes the password.
                              type: object
                              required: [name, key]
                              properties:
                                name:
                                  description: Name of the Secret.
                                  type: string
                                  maxLength: 253
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                key:
                                  description: Key of the password in the Secret. Line breaks at the end of the value are ignored.
                                  type: string
                                  maxLength: 253
                                  pattern: ^[-._a-zA-Z0-9]+$
                                optional:
                                  description: Has no effect. The User always waits for the Secret.
                                  type: boolean
                authorization:
                  description: >-
                    The user's ACLs, which are enforced unless the Cluster's ACLs are off. Same structure as in
                    Strimzi's KafkaUser.
                  type: object
                  required: [type, acls]
                  properties:
                    type:
                      description: simple is the only type.
                      type: string
                      enum: [simple]
                    acls:
                      description: The ACLs. A deny rule overrides all allow rules.
                      type: array
                      maxItems: 100
                      x-kubernetes-list-type: atomic
                      # An unchanged list passes these rules, so a User that was stored without them stays editable.
                      x-kubernetes-validations:
                        - rule: >-
                            oldSelf.orValue([]) == self || self.all(a, a.host == '*' ||
                            a.host.matches('^((25[0-5]|(2[0-4]|1[0-9]|[1-9]?)[0-9])[.]){3}(25[0-5]|(2[0-4]|1[0-9]|[1-9]?)[0-9])$')
                            || a.host.matches('^([0-9a-fA-F]{0,4}:){2,8}[0-9a-fA-F.]*(%[^%/]+)?$'))
                          optionalOldSelf: true
                          reason: FieldValueInvalid
                          message: >-
                            host must be one IP address or "*"; for a range or a DNS name, write one rule per address
                        - rule: >-
                            oldSelf.orValue([]) == self || self.all(a, a.resource.type != 'cluster' ||
                            !has(a.resource.name) || a.resource.name == 'kafka-cluster')
                          optionalOldSelf: true
                          reason: FieldValueInvalid
                          message: >-
                            a resource of type cluster has no name of its own; remove the name
                        - rule: >-
                            oldSelf.orValue([]) == self || self.all(a, !has(a.resource.name) ||
                            (size(bytes(a.resource.name)) <= 512 &&
                            a.resource.name.matches('^[\\pL\\pM\\pN\\pP\\pS\\x20]+$')))
                          optionalOldSelf: true
                          reason: FieldValueInvalid
                          message: >-
                            a resource name must have only printable characters and at most 512 bytes
                        - rule: >-
                            oldSelf.orValue([]) == self ||
                            self.map(a, has(a.operations) ? size(a.operations) : 1).sum() <= 500
                          optionalOldSelf: true
                          reason: FieldValueInvalid
                          message: >-
                            acls may have 500 operations in total; name resources by a prefix
                      items:
                        description: Operations on one resource, or on all resources with a name prefix.
                        type: object
                        required: [resource]
                        x-kubernetes-validations:
                          - rule: has(self.operations) != has(self.operation)
                            reason: FieldValueInvalid
                            message: list the operations in operations, and do not also set operation
                        properties:
                          resource:
                            description: The resource that the rule applies to.
                            type: object
                            required: [type]
                            x-kubernetes-validations:
                              - rule: self.type == 'cluster' || has(self.name)
                                reason: FieldValueInvalid
                                message: name the resource, or write "*" for all of its type
                            properties:
                              type:
                                description: Kind of the resource.
                                type: string
                                enum: [topic, group, cluster, transactionalId]
                              name:
                                description: >-
                                  Name or name prefix of the resource; * matches all. Not needed for type cluster.
                                type: string
                                minLength: 1
                                maxLength: 255
                              patternType:
                                description: Whether name is a full name (literal) or a prefix (prefix).
                                type: string
                                enum: [literal, prefix]
                                default: literal
                          operations:
                            description: Operations to allow or deny.
                            type: array
                            minItems: 1
                            maxItems: 12
                            x-kubernetes-list-type: set
                            items:
                              type: string
                              enum: [All, Read, Write, Create, Delete, Alter, Describe, ClusterAction, DescribeConfigs,
                                     AlterConfigs, IdempotentWrite]
                          operation:
                            description: One operation, as in older KafkaUsers of Strimzi. Prefer operations.
                            type: string
                            enum: [All, Read, Write, Create, Delete, Alter, Describe, ClusterAction, DescribeConfigs,
                                   AlterConfigs, IdempotentWrite]
                          type:
                            description: Whether the rule allows or denies.
                            type: string
                            enum: [allow, deny]
                            default: allow
                          host:
                            description: Address from which the client connects; * means all.
                            type: string
                            minLength: 1
                            maxLength: 64
                            default: "*"
                groups:
                  description: >-
                    Configs of consumer, share and streams groups. An entry replaces all configs that Kafka clients have
                    stored for the group. It never creates, resets or deletes the group. Dead letters are written with
                    this user's permissions.
                  type: array
                  maxItems: 20
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name]
                  items:
                    description: The configs of one group, which only one User may declare.
                    type: object
                    required: [name]
                    properties:
                      name:
                        description: The group id.
                        type: string
                        minLength: 1
                        maxLength: 249
                      config:
                        description: >-
                          Group configuration, with Kafka's names, such as share.auto.offset.reset. Quote true and
                          false. Unset keys have their defaults.
                        type: object
                        maxProperties: 32
                        additionalProperties:
                          x-kubernetes-int-or-string: true
                          maxLength: 1024
                quotas:
                  description: >-
                    Per-broker limits for all of the user's clients together, above which they are throttled. Same
                    structure as in Strimzi's KafkaUser.
                  type: object
                  properties:
                    producerByteRate:
                      description: Maximum produce rate in bytes per second.
                      type: integer
                      format: int64
                      minimum: 1
                    consumerByteRate:
                      description: Maximum fetch rate in bytes per second.
                      type: integer
                      format: int64
                      minimum: 1
                    requestPercentage:
                      description: Percentage of one CPU that the user's requests may use.
                      type: integer
                      format: int32
                      minimum: 1
                    controllerMutationRate:
                      description: Maximum number of partitions created or deleted per second.
                      type: number
                      minimum: 0
                      x-kubernetes-validations:
                        - rule: >-
                            double(self) > 0.0 || (oldSelf.hasValue() && oldSelf.value() == self)
                          optionalOldSelf: true
                          reason: FieldValueInvalid
                          message: >-
                            controllerMutationRate must be above 0; to forbid topic changes, deny Create, Alter and
                            Delete in acls
            status:
              description: Observed state.
              type: object
              default: {observedGeneration: -1} # Flux would take an object without a status for ready
              properties:
                observedGeneration:
                  description: Generation of spec that this status describes, or -1 before the first reconciliation.
                  type: integer
                  format: int64
                username:
                  description: Name with which clients authenticate.
                  type: string
                lastValid:
                  description: >-
                    While the spec cannot be applied, a copy of the ACLs and the quota in effect. If the User's
                    AccessRules are deleted, the operator writes the Deny rules and the quota back from this copy.
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                conditions:
                  description: Ready, Reconciling, Stalled, and conditions for specific problems.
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

---
# Source: strandline/templates/deployment.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: strandline-operator
  namespace: strandline-system
  labels:
    app.kubernetes.io/name: strandline
    app.kubernetes.io/component: operator
    strandline.io/release: strandline
    app.kubernetes.io/part-of: strandline
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "strandline-0.8.0"
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: strandline
      app.kubernetes.io/component: operator
      strandline.io/release: strandline

---
# Source: strandline/templates/rbac.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: strandline-operator
  namespace: strandline-system
  labels:
    app.kubernetes.io/name: strandline
    app.kubernetes.io/component: operator
    strandline.io/release: strandline
    app.kubernetes.io/part-of: strandline
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "strandline-0.8.0"
  annotations:
    argocd.argoproj.io/sync-wave: "-2"
automountServiceAccountToken: false
---
# Source: strandline/templates/monitoring.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: strandline-dashboard
  namespace: strandline-system
  labels:
    grafana_dashboard: "1"
    app.kubernetes.io/name: strandline
    app.kubernetes.io/component: operator
    strandline.io/release: strandline
    app.kubernetes.io/part-of: strandline
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "strandline-0.8.0"
data:
  strandline.json: |
    {
      "uid": "strandline",
      "title": "Strandline",
      "tags": ["strandline", "kafka"],
      "schemaVersion": 39,
      "editable": true,
      "refresh": "30s",
      "time": {"from": "now-3h", "to": "now"},
      "templating": {
        "list": [
          {"name": "datasource", "label": "Data source", "type": "datasource", "query": "prometheus"},
          {
            "name": "job",
            "label": "Job",
            "type": "query",
            "datasource": {"type": "prometheus", "uid": "${datasource}"},
            "query": "label_values(strandline_broker_info, job)",
            "includeAll": true,
            "multi": true,
            "allValue": ".*",
            "current": {"text": "All", "value": "$__all"},
            "refresh": 2
          }
        ]
      },
      "panels": [
        {
          "id": 1,
          "type": "stat",
          "title": "Ready brokers",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 4, "w": 6, "x": 0, "y": 0},
          "fieldConfig": {"defaults": {"unit": "short", "min": 0, "thresholds": {"mode": "absolute", "steps": [{"color": "blue", "value": null}]}}, "overrides": []},
          "targets": [{"refId": "A", "expr": "sum(strandline_broker_ready{job=~\"$job\"})", "legendFormat": ""}],
          "options": {"colorMode": "background", "graphMode": "none", "reduceOptions": {"calcs": ["lastNotNull"]}}
        },
        {
          "id": 2,
          "type": "stat",
          "title": "Offline partitions",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 4, "w": 6, "x": 6, "y": 0},
          "fieldConfig": {
            "defaults": {"unit": "short", "min": 0, "thresholds": {"mode": "absolute", "steps": [{"color": "green", "value": null}, {"color": "red", "value": 1}]}},
            "overrides": []
          },
          "targets": [{"refId": "A", "expr": "sum(strandline_topic_offline_partitions{job=~\"$job\"})", "legendFormat": ""}],
          "options": {"colorMode": "background", "graphMode": "none", "reduceOptions": {"calcs": ["lastNotNull"]}}
        },
        {
          "id": 3,
          "type": "stat",
          "title": "Partitions under min ISR",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 4, "w": 6, "x": 12, "y": 0},
          "fieldConfig": {
            "defaults": {"unit": "short", "min": 0, "thresholds": {"mode": "absolute", "steps": [{"color": "green", "value": null}, {"color": "red", "value": 1}]}},
            "overrides": []
          },
          "targets": [{"refId": "A", "expr": "sum(strandline_topic_under_min_isr_partitions{job=~\"$job\"})", "legendFormat": ""}],
          "options": {"colorMode": "background", "graphMode": "none", "reduceOptions": {"calcs": ["lastNotNull"]}}
        },
        {
          "id": 4,
          "type": "stat",
          "title": "Under-replicated partitions",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 4, "w": 6, "x": 18, "y": 0},
          "fieldConfig": {
            "defaults": {"unit": "short", "min": 0, "thresholds": {"mode": "absolute", "steps": [{"color": "green", "value": null}, {"color": "red", "value": 1}]}},
            "overrides": []
          },
          "targets": [{"refId": "A", "expr": "sum(strandline_topic_under_replicated_partitions{job=~\"$job\"})", "legendFormat": ""}],
          "options": {"colorMode": "background", "graphMode": "none", "reduceOptions": {"calcs": ["lastNotNull"]}}
        },
        {"id": 5, "type": "row", "title": "Clients", "collapsed": false, "gridPos": {"h": 1, "w": 24, "x": 0, "y": 4}, "panels": []},
        {
          "id": 6,
          "type": "timeseries",
          "title": "Produce rate by topic",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 12, "x": 0, "y": 5},
          "fieldConfig": {"defaults": {"unit": "Bps", "min": 0}, "overrides": []},
          "targets": [
            {
              "refId": "A",
              "expr": "topk(10, sum by (topic) (rate(strandline_topic_received_bytes_total{job=~\"$job\"}[$__rate_interval])))",
              "legendFormat": "{{topic}}"
            }
          ],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}}
        },
        {
          "id": 7,
          "type": "timeseries",
          "title": "Fetch rate by topic",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 12, "x": 12, "y": 5},
          "fieldConfig": {"defaults": {"unit": "Bps", "min": 0}, "overrides": []},
          "targets": [
            {
              "refId": "A",
              "expr": "topk(10, sum by (topic) (rate(strandline_topic_sent_bytes_total{job=~\"$job\"}[$__rate_interval])))",
              "legendFormat": "{{topic}}"
            }
          ],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}}
        },
        {
          "id": 8,
          "type": "timeseries",
          "title": "Request latency, 99th percentile",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 12, "x": 0, "y": 13},
          "fieldConfig": {"defaults": {"unit": "s", "min": 0}, "overrides": []},
          "targets": [
            {
              "refId": "A",
              "expr": "histogram_quantile(0.99, sum by (api, le) (rate(strandline_request_duration_seconds_bucket{job=~\"$job\", api=~\"Produce|Fetch|OffsetCommit\"}[$__rate_interval])))",
              "legendFormat": "{{api}}"
            }
          ],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}},
          "description": "Excludes the time that a Fetch waits for records."
        },
        {
          "id": 9,
          "type": "timeseries",
          "title": "Group lag and lost records",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 12, "x": 12, "y": 13},
          "fieldConfig": {"defaults": {"unit": "short", "min": 0}, "overrides": []},
          "targets": [
            {
              "refId": "A",
              "expr": "topk(10, max by (group, topic) (strandline_group_lag_records{job=~\"$job\"}))",
              "legendFormat": "{{group}} · {{topic}}"
            },
            {
              "refId": "B",
              "expr": "topk(10, sum by (group, topic) (strandline_group_lost_records{job=~\"$job\"}) > 0)",
              "legendFormat": "{{group}} · {{topic}} · lost"
            },
            {
              "refId": "C",
              "expr": "topk(10, max by (group, topic) (strandline_group_skipped_records{job=~\"$job\"}) > 0)",
              "legendFormat": "{{group}} · {{topic}} · skipped"
            }
          ],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}}
        },
        {"id": 10, "type": "row", "title": "Brokers", "collapsed": false, "gridPos": {"h": 1, "w": 24, "x": 0, "y": 21}, "panels": []},
        {
          "id": 11,
          "type": "timeseries",
          "title": "Leader count",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 8, "x": 0, "y": 22},
          "fieldConfig": {"defaults": {"unit": "short", "min": 0}, "overrides": []},
          "targets": [{"refId": "A", "expr": "sum by (instance) (strandline_topic_leaders{job=~\"$job\"})", "legendFormat": "{{instance}}"}],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}},
          "description": "A failover shows as a step."
        },
        {
          "id": 12,
          "type": "timeseries",
          "title": "Volume usage",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 8, "x": 8, "y": 22},
          "fieldConfig": {"defaults": {"unit": "percentunit", "min": 0}, "overrides": []},
          "targets": [
            {
              "refId": "A",
              "expr": "1 - strandline_disk_free_bytes{job=~\"$job\"} / strandline_disk_size_bytes{job=~\"$job\"}",
              "legendFormat": "{{instance}}"
            }
          ],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}}
        },
        {
          "id": 13,
          "type": "timeseries",
          "title": "Replication traffic",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 8, "x": 16, "y": 22},
          "fieldConfig": {"defaults": {"unit": "Bps", "min": 0}, "overrides": []},
          "targets": [
            {
              "refId": "A",
              "expr": "sum by (instance) (rate(strandline_topic_replication_received_bytes_total{job=~\"$job\"}[$__rate_interval]))",
              "legendFormat": "{{instance}}"
            }
          ],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}}
        },
        {"id": 14, "type": "row", "title": "Storage", "collapsed": false, "gridPos": {"h": 1, "w": 24, "x": 0, "y": 30}, "panels": []},
        {
          "id": 15,
          "type": "timeseries",
          "title": "Local size by topic",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 8, "x": 0, "y": 31},
          "fieldConfig": {"defaults": {"unit": "bytes", "min": 0}, "overrides": []},
          "targets": [{"refId": "A", "expr": "topk(10, sum by (topic) (strandline_topic_size_bytes{job=~\"$job\"}))", "legendFormat": "{{topic}}"}],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}}
        },
        {
          "id": 16,
          "type": "timeseries",
          "title": "Tiered size by topic",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 8, "x": 8, "y": 31},
          "fieldConfig": {"defaults": {"unit": "bytes", "min": 0}, "overrides": []},
          "targets": [{"refId": "A", "expr": "topk(10, sum by (topic) (strandline_tier_remote_bytes{job=~\"$job\"}))", "legendFormat": "{{topic}}"}],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}}
        },
        {
          "id": 17,
          "type": "timeseries",
          "title": "Unprotected bytes",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 8, "x": 16, "y": 31},
          "fieldConfig": {"defaults": {"unit": "bytes", "min": 0}, "overrides": []},
          "targets": [{"refId": "A", "expr": "sum(strandline_tier_unprotected_bytes{job=~\"$job\"})", "legendFormat": "all topics"}],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}}
        },
        {"id": 18, "type": "row", "title": "Share groups", "collapsed": false, "gridPos": {"h": 1, "w": 24, "x": 0, "y": 39}, "panels": []},
        {
          "id": 19,
          "type": "timeseries",
          "title": "Acknowledged records by type",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 8, "x": 0, "y": 40},
          "fieldConfig": {"defaults": {"unit": "cps", "min": 0}, "overrides": []},
          "targets": [
            {
              "refId": "A",
              "expr": "sum by (type) (rate(strandline_share_acknowledged_records_total{job=~\"$job\"}[$__rate_interval]))",
              "legendFormat": "{{type}}"
            }
          ],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}}
        },
        {
          "id": 20,
          "type": "timeseries",
          "title": "Failed deliveries",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 8, "x": 8, "y": 40},
          "fieldConfig": {"defaults": {"unit": "cps", "min": 0}, "overrides": []},
          "targets": [
            {
              "refId": "A",
              "expr": "sum(rate(strandline_share_lock_expiries_total{job=~\"$job\"}[$__rate_interval]))",
              "legendFormat": "lock expired"
            },
            {
              "refId": "B",
              "expr": "sum(rate(strandline_share_delivery_limit_records_total{job=~\"$job\"}[$__rate_interval]))",
              "legendFormat": "dropped at the delivery limit"
            }
          ],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}}
        },
        {
          "id": 21,
          "type": "timeseries",
          "title": "Share sessions",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 8, "x": 16, "y": 40},
          "fieldConfig": {"defaults": {"unit": "short", "min": 0}, "overrides": []},
          "targets": [
            {
              "refId": "A",
              "expr": "sum by (instance) (strandline_share_sessions{job=~\"$job\"})",
              "legendFormat": "{{instance}}"
            }
          ],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}}
        },
        {"id": 30, "type": "row", "title": "Slow brokers", "collapsed": false, "gridPos": {"h": 1, "w": 24, "x": 0, "y": 48}, "panels": []},
        {
          "id": 31,
          "type": "timeseries",
          "title": "Acknowledgement wait, 99th percentile",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 6, "x": 0, "y": 49},
          "fieldConfig": {"defaults": {"unit": "s", "min": 0}, "overrides": []},
          "targets": [
            {
              "refId": "A",
              "expr": "histogram_quantile(0.99, sum by (instance, le) (rate(strandline_acknowledgement_wait_seconds_bucket{job=~\"$job\"}[$__rate_interval])))",
              "legendFormat": "{{instance}}"
            }
          ],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}}
        },
        {
          "id": 32,
          "type": "timeseries",
          "title": "Sync duration, 99th percentile",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 6, "x": 6, "y": 49},
          "fieldConfig": {"defaults": {"unit": "s", "min": 0}, "overrides": []},
          "targets": [
            {
              "refId": "A",
              "expr": "histogram_quantile(0.99, sum by (instance, le) (rate(strandline_sync_duration_seconds_bucket{job=~\"$job\"}[$__rate_interval])))",
              "legendFormat": "{{instance}}"
            }
          ],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}}
        },
        {
          "id": 33,
          "type": "timeseries",
          "title": "Delay that peers measure",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 6, "x": 12, "y": 49},
          "fieldConfig": {"defaults": {"unit": "s", "min": 0}, "overrides": []},
          "targets": [
            {
              "refId": "A",
              "expr": "min by (peer) (strandline_peer_delay_seconds{job=~\"$job\"})",
              "legendFormat": "broker {{peer}}"
            }
          ],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}}
        },
        {
          "id": 34,
          "type": "timeseries",
          "title": "Demoted brokers",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 6, "x": 18, "y": 49},
          "fieldConfig": {"defaults": {"unit": "short", "min": 0}, "overrides": []},
          "targets": [{"refId": "A", "expr": "max by (instance) (strandline_broker_demoted{job=~\"$job\"})", "legendFormat": "{{instance}}"}],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}}
        },
        {"id": 40, "type": "row", "title": "Causes of lag", "collapsed": false, "gridPos": {"h": 1, "w": 24, "x": 0, "y": 57}, "panels": []},
        {
          "id": 41,
          "type": "timeseries",
          "title": "Rebalances in 15 minutes",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 8, "x": 0, "y": 58},
          "fieldConfig": {"defaults": {"unit": "short", "min": 0}, "overrides": []},
          "targets": [
            {
              "refId": "A",
              "expr": "topk(10, sum by (group, reason) (increase(strandline_group_rebalances_total{job=~\"$job\"}[15m])))",
              "legendFormat": "{{group}} · {{reason}}"
            }
          ],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}}
        },
        {
          "id": 42,
          "type": "timeseries",
          "title": "Expired locks in 15 minutes",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 8, "x": 8, "y": 58},
          "fieldConfig": {"defaults": {"unit": "short", "min": 0}, "overrides": []},
          "targets": [
            {
              "refId": "A",
              "expr": "topk(10, sum by (group, topic) (increase(strandline_group_expired_locks_total{job=~\"$job\"}[15m])))",
              "legendFormat": "{{group}} · {{topic}}"
            }
          ],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}}
        },
        {
          "id": 43,
          "type": "timeseries",
          "title": "Initial backlog without a commit",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 8, "x": 16, "y": 58},
          "fieldConfig": {"defaults": {"unit": "short", "min": 0}, "overrides": []},
          "targets": [
            {
              "refId": "A",
              "expr": "topk(10, max by (group, topic) (strandline_group_initial_backlog_records{job=~\"$job\"}))",
              "legendFormat": "{{group}} · {{topic}}"
            }
          ],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}}
        },
        {"id": 60, "type": "row", "title": "Zones", "gridPos": {"h": 1, "w": 24, "x": 0, "y": 66}},
        {
          "id": 61,
          "type": "timeseries",
          "title": "Traffic by the zone of the peer",
          "datasource": {"type": "prometheus", "uid": "${datasource}"},
          "gridPos": {"h": 8, "w": 24, "x": 0, "y": 67},
          "fieldConfig": {"defaults": {"unit": "Bps", "min": 0}, "overrides": []},
          "targets": [
            {
              "refId": "A",
              "expr": "sum by (traffic, zone) (rate(strandline_zone_bytes_total{job=~\"$job\"}[$__rate_interval]))",
              "legendFormat": "{{traffic}} · {{zone}} zone"
            }
          ],
          "options": {"tooltip": {"mode": "multi", "sort": "desc"}, "legend": {"displayMode": "list", "placement": "bottom"}}
        }
      ]
    }
    

---
# Source: strandline/templates/rbac.yaml
# Cluster-scoped permissions. Nodes provide rack labels and the addresses of node ports.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: strandline-operator
  labels:
    app.kubernetes.io/name: strandline
    app.kubernetes.io/component: operator
    strandline.io/release: strandline
    app.kubernetes.io/part-of: strandline
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "strandline-0.8.0"
  annotations:
    argocd.argoproj.io/sync-wave: "-2"
rules:
- apiGroups: [""]
  resources: [nodes]
  verbs: [get]
- apiGroups: [storage.k8s.io]
  resources: [storageclasses]
  verbs: [get]
- apiGroups: [""]
  resources: [namespaces]
  verbs: [list, watch]
- apiGroups: [strandline.io]
  resources: [clusters]
  verbs: [get, list, watch, patch]
- apiGroups: [strandline.io]
  resources: [users]
  verbs: [list, watch]
- apiGroups: [strandline.io]
  resources: [users/status]
  verbs: [get, patch]
- apiGroups: [""] # for the operator's own credential Secrets; other Secrets are checked for existence with a dry run
  resources: [secrets]
  verbs: [create, get, patch]
- apiGroups: [strandline.io]
  resources: [topics, partitionsets, clusterstates, rebalances, accessrules]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [strandline.io]
  resources: [clusters/status, topics/status, rebalances/status, mirrors/status, tables/status]
  verbs: [get, patch]
- apiGroups: [strandline.io]
  resources: [mirrors, tables]
  verbs: [get, list, watch]
- apiGroups: [apps] # for Mirrors and Tables
  resources: [deployments]
  verbs: [get, create, patch, delete]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [apps]
  resources: [statefulsets]
  verbs: [get, list, create, patch, delete]
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, watch, patch, delete]
- apiGroups: [""]
  resources: [pods/eviction]
  verbs: [create]
- apiGroups: [""]
  resources: [services]
  verbs: [get, list, create, patch, delete]
- apiGroups: [""]
  resources: [configmaps, serviceaccounts]
  verbs: [get, list, create, patch, delete]
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [get, list, patch, delete]
- apiGroups: [""]
  resources: [events]
  verbs: [create, list]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [get, list, create, patch, delete]
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  verbs: [get, list, create, patch, delete]
- apiGroups: [rbac.authorization.k8s.io]
  resources: [roles, rolebindings]
  verbs: [get, list, create, patch, delete]
---
# Source: strandline/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: strandline-operator
  labels:
    app.kubernetes.io/name: strandline
    app.kubernetes.io/component: operator
    strandline.io/release: strandline
    app.kubernetes.io/part-of: strandline
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "strandline-0.8.0"
  annotations:
    argocd.argoproj.io/sync-wave: "-2"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: strandline-operator
subjects:
  - kind: ServiceAccount
    name: strandline-operator
    namespace: strandline-system
---
# Source: strandline/templates/rbac.yaml
# Permissions for the operator's leader election Lease, and to notice an uninstall.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: strandline-operator-lock
  namespace: strandline-system
  labels:
    app.kubernetes.io/name: strandline
    app.kubernetes.io/component: operator
    strandline.io/release: strandline
    app.kubernetes.io/part-of: strandline
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "strandline-0.8.0"
  annotations:
    argocd.argoproj.io/sync-wave: "-2"
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [create]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  resourceNames: [strandline-operator]
  verbs: [get, patch]
- apiGroups: [apps]
  resources: [deployments]
  resourceNames: [strandline-operator]
  verbs: [get]
---
# Source: strandline/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: strandline-operator-lock
  namespace: strandline-system
  labels:
    app.kubernetes.io/name: strandline
    app.kubernetes.io/component: operator
    strandline.io/release: strandline
    app.kubernetes.io/part-of: strandline
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "strandline-0.8.0"
  annotations:
    argocd.argoproj.io/sync-wave: "-2"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: strandline-operator-lock
subjects:
  - kind: ServiceAccount
    name: strandline-operator
    namespace: strandline-system

---
# Source: strandline/templates/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: strandline-operator
  namespace: strandline-system
  labels:
    app.kubernetes.io/name: strandline
    app.kubernetes.io/component: operator
    strandline.io/release: strandline
    app.kubernetes.io/part-of: strandline
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "strandline-0.8.0"
  annotations:
    argocd.argoproj.io/sync-wave: "-1"
spec:
  replicas: 2
  # One operator always runs during a rollout. Without a surge, an old pod does not keep two new ones on the same node.
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 0
      maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: strandline
      app.kubernetes.io/component: operator
      strandline.io/release: strandline
  template:
    metadata:
      labels:
        app.kubernetes.io/name: strandline
        app.kubernetes.io/component: operator
        strandline.io/release: strandline
        app.kubernetes.io/part-of: strandline
        app.kubernetes.io/version: "0.8.0"
        app.kubernetes.io/managed-by: Helm
        helm.sh/chart: "strandline-0.8.0"
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: tmp
    spec:
      serviceAccountName: strandline-operator
      automountServiceAccountToken: true
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: operator
          image: "ghcr.io/strandline/strandline:0.8.0"
          imagePullPolicy: IfNotPresent
          command: [strandline, operator, --log-level, INFO]
          env:
            - name: DEPLOYMENT_NAME
              value: strandline-operator
            - name: STRANDLINE_OPERATOR_IMAGE
              value: "ghcr.io/strandline/strandline:0.8.0"
            - name: STRANDLINE_OPERATOR_IMAGE_PULL_POLICY
              value: IfNotPresent
            - name: STRANDLINE_OPERATOR_IMAGE_PULL_SECRETS
              value: ""
            - name: STRANDLINE_OPERATOR_NAMESPACE
              value: ""
            - name: STRANDLINE_OPERATOR_OWN_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: STRANDLINE_OPERATOR_IDENTITY
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: STRANDLINE_OPERATOR_CLUSTER_DOMAIN
              value: "cluster.local"
            - name: STRANDLINE_OPERATOR_RESOURCES
              value: "{\"requests\":{\"cpu\":\"100m\",\"memory\":\"256Mi\"}}"
            - name: STRANDLINE_OPERATOR_VOLUME_PERMISSIONS
              value: "false"
            - name: STRANDLINE_OPERATOR_NETWORK_POLICY
              value: "true"
            - name: STRANDLINE_OPERATOR_RACK_KEYS
              value: "topology.kubernetes.io/*,kubernetes.io/hostname"
            - name: STRANDLINE_OPERATOR_ALLOW_HOST_PATH
              value: ""
            - name: STRANDLINE_OPERATOR_ALLOW_PRIVILEGED
              value: ""
            - name: STRANDLINE_OPERATOR_ALLOW_ROOT
              value: ""
            - name: STRANDLINE_OPERATOR_ALLOWED_CAPABILITIES
              value: ""
            - name: STRANDLINE_OPERATOR_CLUSTERS_AT_ONCE
              value: "1"
          ports:
            - name: health
              containerPort: 8080
          startupProbe:
            httpGet: {path: /healthz, port: health}
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 300
          readinessProbe:
            httpGet: {path: /readyz, port: health}
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /healthz, port: health}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 100m
              memory: 128Mi
          volumeMounts:
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: tmp
          emptyDir:
            sizeLimit: 16Mi
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: strandline
              app.kubernetes.io/component: operator
              strandline.io/release: strandline
      tolerations:
        - effect: NoExecute
          key: node.kubernetes.io/not-ready
          operator: Exists
          tolerationSeconds: 30
        - effect: NoExecute
          key: node.kubernetes.io/unreachable
          operator: Exists
          tolerationSeconds: 30
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: operator
                  app.kubernetes.io/name: strandline
                  strandline.io/release: strandline
              topologyKey: kubernetes.io/hostname
            weight: 100
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: operator
                  app.kubernetes.io/name: strandline
                  strandline.io/release: strandline
              topologyKey: topology.kubernetes.io/zone
            weight: 50
