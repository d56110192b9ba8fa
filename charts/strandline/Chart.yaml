apiVersion: v2
name: strandline
description: A Kafka-compatible event log for Kubernetes, its operator and its custom resources
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.30.0-0"
home: https://github.com/strandline/strandline
keywords: [kafka, event log, streaming, operator]
annotations:
  artifacthub.io/license: Apache-2.0
