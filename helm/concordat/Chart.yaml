apiVersion: v2
name: concordat
description: The delivery service for MLS groups - ordering nodes and gateways
type: application
version: 0.2.0
appVersion: "0.2.0"
kubeVersion: ">=1.30.0-0"
keywords: [mls, messaging, raft]
