# A user of a Cluster: how clients show who they are, and what they may do.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: users.strandline.io
  annotations:
    helm.sh/resource-policy: keep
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
          description: Whether the user may log in, and its access rules are in effect.
          jsonPath: .status.conditions[?(@.type=="Ready")].status
        - name: Username
          type: string
          description: Name by which clients log in.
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
          description: Where the password is, or why the user is not ready (with -o wide).
          jsonPath: .status.conditions[?(@.type=="Ready")].message
      schema:
        openAPIV3Schema:
          description: >-
            A User may log in to a Cluster. Its password is made for it, in a Secret of the same name, with everything that a
            client needs. Deleting the User ends its connections.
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
              description: What the user is to be.
              type: object
              required: [clusterRef, authentication]
              x-kubernetes-validations:
                - rule: >-
                    self.authentication.type == 'tls' || !has(self.username) || !(self.username.contains('=') ||
                    (self.username.startsWith('system:') && !(self.authentication.type == 'oauth' &&
                    self.username.startsWith('system:serviceaccount:'))) || self.username.startsWith('__') || self.username
                    in ['*', 'ANONYMOUS'])
                  reason: FieldValueInvalid
                  message: >-
                    username is reserved: names with "=", system:..., __..., ANONYMOUS and * stand for certificates, accounts of
                    Kubernetes, brokers, clients without a login, and everybody
                - rule: self.authentication.type != 'tls' || (has(self.username) && self.username.contains('='))
                  reason: FieldValueInvalid
                  message: >-
                    for authentication by tls, username is the subject of the client's certificate, such as
                    CN=orders,O=Example
                - rule: (self.authentication.type == 'oauth') == has(self.serviceAccountName) || has(self.username)
                  reason: FieldValueInvalid
                  message: >-
                    authentication by oauth needs serviceAccountName, or as username whom the token names; no other type has
                    serviceAccountName
                - rule: "!has(self.serviceAccountName) || (self.authentication.type == 'oauth' && !has(self.username))"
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
                      message: clusterRef is immutable; make another User for the other Cluster
                  properties:
                    name:
                      description: Name of the Cluster.
                      type: string
                      minLength: 1
                      maxLength: 63
                    namespace:
                      description: >-
                        Namespace of the Cluster, if it is another one. The Cluster must name the User's in allowedNamespaces.
                      type: string
                      minLength: 1
                      maxLength: 63
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                username:
                  description: >-
                    Name by which clients log in. Unset means metadata.name. For authentication by tls it is the subject of the
                    certificate.
                  type: string
                  minLength: 1
                  maxLength: 255
                serviceAccountName:
                  description: >-
                    ServiceAccount of this namespace whose pods are this user, with authentication by oauth. It need not exist
                    yet.
                  type: string
                  minLength: 1
                  maxLength: 253
                  pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                authentication:
                  description: How clients show that they are this user.
                  type: object
                  required: [type]
                  properties:
                    type:
                      description: >-
                        scram-sha-512: a password, which is made for the user. tls: a certificate that an authority of yours
                        signs. oauth: a token, such as that of a ServiceAccount. With tls and oauth the User only has its
                        access rules.
                      type: string
                      enum: [scram-sha-512, tls, oauth]
                authorization:
                  description: What the user may do, where the Cluster has an authorization. Shaped as in Strimzi's KafkaUser.
                  type: object
                  required: [type, acls]
                  properties:
                    type:
                      description: simple is the only type.
                      type: string
                      enum: [simple]
                    acls:
                      description: Access rules. A rule that denies wins over all that allow.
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
                            oldSelf.orValue([]) == self || self.map(a, size(a.operations)).sum() <= 500
                          optionalOldSelf: true
                          reason: FieldValueInvalid
                          message: >-
                            acls may have 500 operations in total; name resources by a prefix
                      items:
                        description: Operations on one resource, or on those whose names begin alike.
                        type: object
                        required: [resource, operations]
                        properties:
                          resource:
                            description: What the rule is about.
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
                                description: Name of the resource, or how names begin; * means all. Not needed for cluster.
                                type: string
                                minLength: 1
                                maxLength: 255
                              patternType:
                                description: Whether name is a whole name (literal) or the beginning of names (prefix).
                                type: string
                                enum: [literal, prefix]
                                default: literal
                          operations:
                            description: What is allowed or denied.
                            type: array
                            minItems: 1
                            maxItems: 12
                            x-kubernetes-list-type: set
                            items:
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
                quotas:
                  description: >-
                    How much clients of the user may use of each broker, all together, before it slows them down. Shaped as in
                    Strimzi's KafkaUser.
                  type: object
                  properties:
                    producerByteRate:
                      description: Bytes per second that they may write.
                      type: integer
                      format: int64
                      minimum: 1
                    consumerByteRate:
                      description: Bytes per second that they may read.
                      type: integer
                      format: int64
                      minimum: 1
                    requestPercentage:
                      description: Percent of a processor's time that their requests may take.
                      type: integer
                      format: int32
                      minimum: 1
                    controllerMutationRate:
                      description: Partitions per second that they may create and delete.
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
              description: What the operator observed.
              type: object
              properties:
                observedGeneration:
                  description: Generation of spec that this status describes.
                  type: integer
                  format: int64
                username:
                  description: Name by which clients log in.
                  type: string
                conditions:
                  description: Ready, Reconciling, Stalled, and what names a particular problem.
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
