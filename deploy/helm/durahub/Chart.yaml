apiVersion: v2
name: durahub
description: A self-hosted, Raft-replicated scheduler for durable orchestrations
type: application
version: 0.1.4
appVersion: "0.1.4"
kubeVersion: ">=1.27.0-0"
keywords: [durable-task, workflow, orchestration, raft]
