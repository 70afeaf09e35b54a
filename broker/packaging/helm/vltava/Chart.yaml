apiVersion: v2
name: vltava
description: A Kafka-compatible broker cluster with stream processing built in
type: application
# broker/packaging/release replaces both with the version of the workspace.
version: 0.0.0
appVersion: 0.0.0
# The first version that labels each pod of a StatefulSet with its index.
kubeVersion: ">=1.28.0-0"
