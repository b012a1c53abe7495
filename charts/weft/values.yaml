# Replaces the release name in the names of all objects.
fullnameOverride: ""
# Name of the weft cluster. It is part of every certificate; processes reject certificates of other clusters.
cluster: weft
# IP family of this Kubernetes cluster's pods and Services: IPv4 or IPv6.
ipFamily: IPv4

image:
  # Repository of the image, with the registry.
  repository: weft
  # Default: the chart's appVersion.
  tag: ""
  # `sha256:…`; pins the image, regardless of the tag.
  digest: ""
  pullPolicy: IfNotPresent
# Secrets with credentials for the registry, such as `[{name: registry}]`.
imagePullSecrets: []

# Engines whose pods have the label `weft/inject: "true"` get the connector, in their stock image.
engines:
  # Namespaces of these pods, such as `[default, chat]`. Whoever may create pods there can attach to the node daemons. Default: none.
  namespaces: []
  # Settings of their connectors from docs/vllm.md, such as `{require_salt: true}`.
  settings: {}
  # Grace period of those pods that have Kubernetes' default of 30 s. Their engines finish their requests within it.
  drainSeconds: 120

injector:
  # Whether to install the admission webhook that changes these pods. Without it, use `weft inject`.
  enabled: true
  replicas: 2
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []

serviceAccount:
  # Annotations of the pods' service account, such as `{eks.amazonaws.com/role-arn: "arn:…"}`: with them, cloud providers grant access to the bucket of `node.object`. Azure also needs a label (`node.podLabels`).
  annotations: {}
# Whether to create a ResourceQuota without limits for each `priorityClassName` that is built into Kubernetes (`system-…`). GKE, among others, rejects pods with such a class in a namespace without a quota for it. Disable this if you have one.
priorityQuota: true

log:
  # Log filter, such as `info,weft_node=debug`.
  level: info,openraft=off,object_store=warn
  # `json` for log collectors, or `text`.
  format: json

tls:
  # Source of the cluster's CA: `selfSigned` (created once by a Job before the first install), `certManager`, or `existingSecret`.
  mode: selfSigned
  # Secret with the CA in `ca.pem` and `ca.key`, as created by `weft certs init`. Required with `existingSecret`; otherwise the name of the Secret to create. Default: `<fullname>-ca`. Pods of nodes and routers use the Secrets `<secretName>-node` and `<secretName>-router`, with CAs that can only issue their certificates.
  secretName: ""
  # With `existingSecret`: whether a Job creates the other two Secrets from yours before each install and upgrade, and checks them. Your Secret has to exist before that. If disabled, create all three; the same chart or Argo CD application may contain them.
  delegate: true
  # Validity of the processes' certificates in days. Each pod issues its certificate when it starts, and renews it after half of this time.
  days: 30
  certManager:
    # Issuer that signs the CA. Without a name, the chart creates a self-signed issuer.
    issuerRef:
      name: ""
      kind: Issuer
      group: cert-manager.io
    # Validity of the CA. A renewal keeps its key.
    duration: 87600h

metadata:
  # Whether to install the metadata members. See `externalMetadata`.
  enabled: true
  # Number of members: 1, 3 or 5. A group of three tolerates the loss of one. An upgrade may change the number.
  members: 3
  # Without effect: an upgrade that reduces `members` removes the members itself.
  fewerMembers: false
  # Maximum number of distinct blocks that the directory lists; nodes that hold more list a sample. Each takes up to 64 bytes of memory at every member and router: see docs/sizing.md.
  blocksMax: "32000000"
  persistence:
    # If disabled, members use an emptyDir, which is only suitable for tests: a member that loses its disk has to be removed and added by command.
    enabled: true
    size: 10Gi
    # Default: the cluster's default class. Its volumes must not lose synced data in a power failure.
    storageClassName: ""
  # Further settings from docs/config.md, as strings, such as `{"raft.election_max": 1s}`.
  settings: {}
  resources:
    requests: {cpu: 500m, memory: 2Gi}
    limits: {memory: 4Gi}
  # Placement of members on different hosts: `required` (a member stays pending if no other host is available), `preferred`, or `none`.
  spread: required
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []
  # Default `nodeAffinity`: members preferably run on hosts without the labels in `node.nodeSelector`, because their pods have the key of the cluster's CA. If another release installs the node daemons, set its `node.nodeSelector` in this one, too.
  affinity: {}
  podAnnotations: {}
  podLabels: {}
# Fabric addresses of metadata members outside this release, such as `[weft-metadata-1.weft.svc:7400]`, for a release with only node daemons or routers. Not needed for routers without the rest of weft.
externalMetadata: []

node:
  # Whether to install node daemons.
  enabled: true
  # Whether an install is refused if node daemons of another release use the same folders of the same hosts; and, with `engines.namespaces`, if a new size does not fit beside the pods that run. Helm needs permission to list the DaemonSets and pods of all namespaces for this.
  checkHosts: true
  # Shared memory for blocks on each GPU host, such as `1TiB`; or a share of the host, such as `50%`, for which Helm has to list the nodes. A share becomes a size for each kind of host, which stays until you change this value. Give it at least as much as the KV cache on the GPUs of a host: the default suits one GPU. It is allocated completely at start.
  hostMemory: 32GiB
  # Another `hostMemory` for some kinds of hosts, by their value of `poolLabel`, such as `{g5.xlarge: 8GiB}`.
  pools: {}
  # Label that tells the kinds of hosts apart.
  poolLabel: node.kubernetes.io/instance-type
  # Memory of the daemon in addition to `hostMemory`. Default: what it needs to fill the tiers below with small blocks: about 2GiB, 5GiB for each TiB of `hostMemory`, 320MiB for each TiB of disk, and 256MiB for each of the bucket. With less, its indexes are smaller; a daemon with too little refuses to start, and reports the reason.
  overhead: ""
  # Whether to use reserved huge pages of 2 MiB. Enable this if the hosts have reserved huge pages: the daemon always uses them if there are any, but Kubernetes allows this only for pods that request them.
  hugePages: false
  # Disk tier on local flash, below host memory. Its blocks survive a restart of the daemon.
  disk:
    # Folder on an NVMe device of the host, such as `/mnt/nvme/weft`, or a list with a folder on each device. Default: no disk tier.
    path: ""
    # Disk space for the tier, of all devices together, such as `2TiB`. The tier grows to this size.
    size: ""
    # Blocks to write to a disk that is full: `likeliest` writes all while `writeBudget` is ample, and then those that are likeliest to be read; `seen_twice` only blocks that were reused; `all` every block.
    admission: likeliest
    # Bytes that a host may write to its drives in a day, such as `84TiB`: their capacity times their rated drive writes per day. Default: their capacity.
    writeBudget: ""
  # Object storage tier below the others, shared by all node daemons. Its blocks survive the loss of any host.
  object:
    # Bucket, such as `s3://bucket/prefix`, `gs://bucket/prefix` or `az://container/prefix`. Default: no object storage tier.
    url: ""
    # Maximum size of the stored blocks of all node daemons together, such as `10TiB`. The oldest blocks are deleted first.
    size: ""
    # Secret with environment variables for access to the bucket: `AWS_REGION`, `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and so on. Default: the identity from `serviceAccount.annotations`, or that of the host.
    secretName: ""
  # The way of blocks between hosts (docs/network.md).
  network:
    # Whether daemons use the host's network instead of the pod network. Network policies do not apply to them then, and their admin port is open on the host's address.
    host: false
    # NetworkAttachmentDefinitions of Multus that daemons get interfaces in, such as `[rail-1, other-namespace/rail-2]`.
    secondary: []
    # Interfaces or networks over which blocks are fetched side by side, such as `[net1, net2]` or `[10.1.0.0/16]`. Default: those of `secondary`, unless `rdma` is enabled.
    rails: []
  # Fetches by RDMA, which are not encrypted (docs/network.md). The hosts' container runtime must not limit locked memory.
  rdma:
    # Whether to use it. RoCE needs `network.host` or `network.secondary`.
    enabled: false
    # Resources of the device plugin that gives pods the devices, such as `{rdma/hca_shared_devices_a: 1}`. Not needed with `privileged`.
    resources: {}
    # Devices to use, such as `[mlx5_0, mlx5_1]`. Default: all active ones.
    devices: []
  # Secret with the master key for the encryption of blocks on disk and in the bucket: 64 hexadecimal digits in `master.key`, as printed by `openssl rand -hex 32`. Default: no encryption.
  atRestSecret: ""
  # Seconds that a daemon has during its shutdown to transfer blocks that only it has to other daemons. This prolongs a rollout by up to the same time for each daemon, or for each group of `maxUnavailable` daemons.
  drainSeconds: 30
  # Number of daemons that a rollout restarts at the same time, or a percentage, which is rounded up. The blocks of these hosts are not available during the restart.
  maxUnavailable: 10%
  # CPU request of a daemon.
  cpu: "2"
  # Folder of the host for the daemon's socket. Engines mount this folder.
  socketDir: /run/weft
  # Folder of the host for the daemon's state, which has to survive the pod. Clears take up to 512 MiB of it.
  stateDir: /var/lib/weft
  # User ids whose engines may connect, besides root, the daemon's own user (65532) and injected pods, such as `[1000]`.
  allowUids: []
  # SELinux label of the containers that write to the host's folders, such as `{type: spc_t}`. Default: that on OpenShift, and none elsewhere.
  seLinuxOptions: {}
  # Whether these containers are privileged, for hosts whose policy gives no others access to their folders.
  privileged: false
  # Labels of the nodes, for operators, such as `{rack: r12}`.
  labels: {}
  # Further settings from docs/config.md, as strings, such as `{"fetch_deadline": 1s}`.
  settings: {}
  # Labels of the hosts that run a daemon, such as `{feature.node.kubernetes.io/amd-gpu: "true"}`. Default: those with a GPU by the labels of NVIDIA's GPU operator, GKE, EKS or AKS; `null` selects all hosts.
  nodeSelector: {}
  tolerations:
    - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
    - {key: sku, value: gpu, effect: NoSchedule}
    - {key: kubernetes.azure.com/scalesetpriority, value: spot, effect: NoSchedule}
  affinity: {}
  # Priority class of the daemons. On a full host, a class above that of your engines evicts engines to free memory for `hostMemory`; with a class below it, engines can evict the daemon. Default: with `engines.namespaces`, a class of the chart below all usual pods; otherwise none.
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}

router:
  # Whether to install routers.
  enabled: true
  # Number of routers, without autoscaling.
  replicas: 2
  # Models whose tokenizers the routers download from Hugging Face: `[{name: Qwen/Qwen3-8B}]`. If clients use another name for a model, set `name` to that name, and `repository` to the name on Hugging Face. To read a tokenizer from a volume, set `volume`, and `path` for a folder in it: `[{name: my-model, path: sub/folder, volume: {persistentVolumeClaim: {claimName: models}}}]`. Optional with nodes: engines tell which blocks they make of a prompt.
  models: []
  # Secret with environment variables for Hugging Face: `HF_TOKEN` for gated models, `HF_ENDPOINT` for a mirror. Default: none.
  huggingFaceSecret: ""
  # Whether to accept clients without an API key, as one tenant. If disabled, clients need a key from `weft tenant key add` or `keysSecret`.
  keyless: false
  # Secret with tenants and the hashes of their API keys in `keys.toml`, in addition to the tenants of the metadata members. `weft tenant key make` prints its contents.
  keysSecret: ""
  # Salt for the block hashes of clients without an API key, as a Secret and a key in it. Default: none.
  cacheSalt:
    secretName: ""
    key: salt
  # Engines in addition to those that node daemons register: `[{id: spare, url: "http://10.0.0.7:8000"}]`, with the keys of `endpoints` in docs/config.md, such as `cache_salt: false` for an engine that does not support salts.
  endpoints: []
  # Services whose pods are engines, which the routers discover: `[{selector: "kubernetes.io/service-name=engines"}]`, with the keys of `kubernetes` in docs/config.md, such as `port: "rank-*"` if each pod has several engines. The chart allows routers to list and watch EndpointSlices in these namespaces, and nothing else.
  kubernetes: []
  # Secret of type kubernetes.io/tls with the certificate for clients. Default: none; use a gateway for TLS.
  tlsSecret: ""
  # Secret with the CA of engines with TLS, in `ca.crt`.
  engineCaSecret: ""
  # Memory for the router's copy of the index.
  indexMemory: 2GiB
  traces:
    # OpenTelemetry collector for traces of requests, with OTLP over gRPC without TLS, such as `http://otel-collector.monitoring.svc:4317`. Default: no tracing.
    collector: ""
    # Percentage of requests to trace. For requests that the client already traces, the client decides.
    percent: 1
  # Further settings from docs/config.md, as strings, such as `{"limits.requests": "20000"}`.
  settings: {}
  # Seconds that a pod continues to serve during its shutdown, until it is removed from all Services.
  lameDuckSeconds: 10
  # Seconds that open requests then have to finish.
  drainSeconds: 120
  resources:
    requests: {cpu: "1", memory: 3Gi}
    limits: {memory: 6Gi}
  autoscaling:
    enabled: false
    minReplicas: 2
    maxReplicas: 8
    # Target CPU usage, in percent of the CPU request.
    targetCPU: 70
    # Also scale by requests in flight, including waiting requests. This uses a ScaledObject of KEDA instead of a HorizontalPodAutoscaler.
    keda:
      enabled: false
      # Prometheus that scrapes the routers, such as `http://prometheus-operated.monitoring.svc:9090`.
      prometheus: ""
      # Target number of requests in flight per router. A router rejects more than `limits.requests` (12,000).
      requestsPerRouter: 512
  service:
    type: ClusterIP
    port: 8080
    annotations: {}
  httpRoute:
    # Whether to create an HTTPRoute of the Gateway API for the routers.
    enabled: false
    # Gateways of the route, such as `[{name: inference}]`.
    parentRefs: []
    hostnames: []
  endpointPicker:
    # Whether the routers serve as endpoint picker of an InferencePool, on port 9002, for gateways that forward requests themselves.
    enabled: false
    # Pods of the gateways, as NetworkPolicy peers, such as `[{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: gateways}}}]`. They can read all requests.
    gateways: []
    # Secret with the CA of the gateways' certificates, in `ca.crt`. Gateways then have to connect with TLS and such a certificate. Default: they need neither.
    clientCaSecret: ""
    # Labels of the engines' pods in this namespace, such as `{app: vllm}`; the same as in the pool's selector. The chart creates a Service `<fullname>-engines` to discover them.
    engineLabels: {}
    # Port of the engines' API. If each pod has several engines, a list of their ports, such as `[8000, 8001]`.
    enginePort: 8000
    # Whether to create the InferencePool, and to point the HTTPRoute to it. Disable this if you have an InferencePool, and set its `endpointPickerRef` to the Service `<fullname>-picker`.
    makePool: true
    # Behaviour of gateways while no router answers: `FailOpen` sends requests to any engine, `FailClose` rejects them.
    failureMode: FailOpen
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []
  affinity: {}
  podAnnotations: {}
  podLabels: {}

networkPolicy:
  # Whether to create a network policy for each component. Fabric ports are then open only to weft, and admin ports only to monitoring.
  enabled: true
  # Networks of the hosts whose node daemons use `node.network.host`, such as `[10.0.0.0/16]`: they connect from these addresses.
  hosts: []
  # Clients that may connect to the routers, as NetworkPolicy peers. Default: all. Clients that connect through a LoadBalancer or NodePort are not pods: allow them by address (`ipBlock`).
  clients: []
  # Pods that may connect to admin ports, as NetworkPolicy peers. Default: all pods of all namespaces.
  monitoring: []

monitoring:
  podMonitor:
    # Whether to create a PodMonitor for the Prometheus operator.
    enabled: false
    # Labels that your Prometheus selects, such as `{release: kube-prometheus-stack}`.
    labels: {}
    interval: 30s
  rules:
    # Whether to create a PrometheusRule with the alerts of files/alerts.yaml, for the components of this release.
    enabled: false
    labels: {}
    # URL of a published copy of docs/runbooks, such as `https://git.example.com/weft/docs/runbooks`. Alerts then link to `<runbooks>/<name>.md`. Default: no links.
    runbooks: ""
  dashboards:
    # Whether to create ConfigMaps with dashboards for Grafana's sidecar.
    enabled: false
    labels:
      grafana_dashboard: "1"
    annotations: {}

tests:
  # Whether to create a test pod for `helm test`, which checks members and node daemons with `weft doctor`, and moves a block between the daemons.
  enabled: true
