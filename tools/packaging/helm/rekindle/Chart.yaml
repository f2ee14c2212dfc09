apiVersion: v2
name: rekindle
description: A Rekindle cluster of nodes and agents, with mutual TLS.
type: application
version: 0.10.0
appVersion: "0.10.0"
kubeVersion: ">=1.25.0-0"
