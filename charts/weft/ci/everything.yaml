# Every switch that is off by default.
fullnameOverride: fabric
cluster: prod
ipFamily: IPv6
image: {repository: registry.example/weft, digest: "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"}
imagePullSecrets: [{name: registry}]
serviceAccount: {annotations: {eks.amazonaws.com/role-arn: "arn:aws:iam::1:role/kv"}}
tls:
  mode: certManager
  certManager: {issuerRef: {name: corporate, kind: ClusterIssuer}}
metadata:
  spread: preferred
  priorityClassName: system-cluster-critical
  persistence: {storageClassName: fast}
  settings: {raft.heartbeat: 250ms, raft.election_min: 800ms, raft.election_max: "1500ms"}
  podAnnotations: {example.com/team: inference}
  podLabels: {team: inference}
node:
  hugePages: true
  disk: {path: /mnt/nvme/weft, size: 2TiB, admission: all, writeBudget: 6TiB}
  object: {url: "s3://kv/weft", size: 10TiB, secretName: bucket}
  atRestSecret: master
  maxUnavailable: 10%
  allowUids: [1000, 2000]
  labels: {rack: r12}
  settings: {fetch_deadline: 1s}
  priorityClassName: system-node-critical
router:
  models:
    - {name: llama, path: llama/8b, volume: {persistentVolumeClaim: {claimName: models, readOnly: true}}}
    - {name: small, volume: {configMap: {name: tokenizer}}}
    - {name: Qwen/Qwen3-8B}
  huggingFaceSecret: huggingface
  endpoints:
    - {id: spare, url: "http://10.0.0.7:8000", models: [llama], cache_salt: false}
    - {id: plain, url: "http://10.0.0.8:8000", kv_events: {address: "tcp://10.0.0.8:5557"}}
  kubernetes:
    - {selector: "kubernetes.io/service-name=engines", port: http, models: [llama], kv_events: {port: 5557, replay_port: 5558}}
    - {selector: "app=engines,tier!=test", tls: false, model_label: example.com/model}
  tlsSecret: router-tls
  engineCaSecret: engines
  keyless: true
  keysSecret: keys
  cacheSalt: {secretName: salt}
  traces: {collector: "http://otel-collector.monitoring.svc:4317", percent: 100}
  settings: {limits.requests: "8192", admission.tenants.team-1.weight: "3"}
  autoscaling: {enabled: true, keda: {enabled: true, prometheus: "http://prometheus-operated.monitoring.svc:9090"}}
  endpointPicker: {enabled: true, gateways: [{podSelector: {matchLabels: {app: envoy}}}], clientCaSecret: gateways, engineLabels: {app: vllm}}
  service: {type: LoadBalancer, annotations: {example.com/internal: "true"}}
  httpRoute: {enabled: true, parentRefs: [{name: inference}], hostnames: [llm.example.com]}
networkPolicy:
  clients: [{podSelector: {matchLabels: {app: gateway}}}]
  monitoring: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
monitoring:
  podMonitor: {enabled: true, labels: {release: kube-prometheus-stack}}
  rules: {enabled: true, runbooks: "https://example.com/runbooks"}
  dashboards: {enabled: true}
