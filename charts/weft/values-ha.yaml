# For production: five metadata members on different hosts and zones, autoscaled routers, cert-manager, monitoring.
tls:
  mode: certManager
metadata:
  members: 5
  priorityClassName: system-cluster-critical
  resources:
    requests: {cpu: "2", memory: 4Gi}
    limits: {memory: 8Gi}
node:
  # At least the KV cache on the GPUs of a host. This suits four H100; `50%` takes half of each host.
  hostMemory: 256GiB
  cpu: "4"
router:
  autoscaling:
    enabled: true
    minReplicas: 3
    maxReplicas: 24
  resources:
    requests: {cpu: "4", memory: 4Gi}
    limits: {memory: 8Gi}
monitoring:
  podMonitor:
    enabled: true
  rules:
    enabled: true
  dashboards:
    enabled: true
