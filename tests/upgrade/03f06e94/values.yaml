fullnameOverride: ""
cluster: weft
ipFamily: IPv4
image:
  repository: weft
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
engines:
  namespaces: []
  settings: {}
  drainSeconds: 120
injector:
  enabled: true
  replicas: 2
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []
serviceAccount:
  annotations: {}
priorityQuota: true
log:
  level: info,openraft=off,object_store=warn
  format: json
tls:
  mode: selfSigned
  secretName: ""
  delegate: true
  days: 30
  certManager:
    issuerRef:
      name: ""
      kind: Issuer
      group: cert-manager.io
    duration: 87600h
metadata:
  enabled: true
  members: 3
  fewerMembers: false
  blocksMax: "32000000"
  persistence:
    enabled: true
    size: 10Gi
    storageClassName: ""
  settings: {}
  resources:
    requests: {cpu: 500m, memory: 2Gi}
    limits: {memory: 4Gi}
  spread: required
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []
  affinity: {}
  podAnnotations: {}
  podLabels: {}
externalMetadata: []
node:
  enabled: true
  checkHosts: true
  hostMemory: 32GiB
  overhead: ""
  hugePages: false
  disk:
    path: ""
    size: ""
    admission: likeliest
    writeBudget: ""
  object:
    url: ""
    size: ""
    secretName: ""
  network:
    host: false
    secondary: []
    rails: []
  rdma:
    enabled: false
    resources: {}
    devices: []
  atRestSecret: ""
  drainSeconds: 30
  maxUnavailable: 10%
  cpu: "2"
  socketDir: /run/weft
  stateDir: /var/lib/weft
  allowUids: []
  seLinuxOptions: {}
  privileged: false
  labels: {}
  settings: {}
  nodeSelector: {}
  tolerations:
    - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
    - {key: sku, value: gpu, effect: NoSchedule}
    - {key: kubernetes.azure.com/scalesetpriority, value: spot, effect: NoSchedule}
  affinity: {}
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
router:
  enabled: true
  replicas: 2
  models: []
  huggingFaceSecret: ""
  keyless: false
  keysSecret: ""
  cacheSalt:
    secretName: ""
    key: salt
  endpoints: []
  kubernetes: []
  tlsSecret: ""
  engineCaSecret: ""
  indexMemory: 2GiB
  traces:
    collector: ""
    percent: 1
  settings: {}
  lameDuckSeconds: 10
  drainSeconds: 120
  resources:
    requests: {cpu: "1", memory: 3Gi}
    limits: {memory: 6Gi}
  autoscaling:
    enabled: false
    minReplicas: 2
    maxReplicas: 8
    targetCPU: 70
    keda:
      enabled: false
      prometheus: ""
      requestsPerRouter: 512
  service:
    type: ClusterIP
    port: 8080
    annotations: {}
  httpRoute:
    enabled: false
    parentRefs: []
    hostnames: []
  endpointPicker:
    enabled: false
    gateways: []
    clientCaSecret: ""
    engineLabels: {}
    enginePort: 8000
    makePool: true
    failureMode: FailOpen
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []
  affinity: {}
  podAnnotations: {}
  podLabels: {}
networkPolicy:
  enabled: true
  hosts: []
  clients: []
  monitoring: []
monitoring:
  podMonitor:
    enabled: false
    labels: {}
    interval: 30s
  rules:
    enabled: false
    labels: {}
    runbooks: ""
  dashboards:
    enabled: false
    labels:
      grafana_dashboard: "1"
    annotations: {}
tests:
  enabled: true
