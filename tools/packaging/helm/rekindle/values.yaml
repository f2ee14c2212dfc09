image:
  # Required: where you pushed the image of `make dist`.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# A Secret with the keys `secret`, `ca.crt`, `tls.crt` and `tls.key`. Without one, the chart creates it and keeps it across upgrades.
# Set it if you deploy with `helm template`, as Argo CD does: each rendering would create a new one.
# The certificate must be valid for clients and servers, and name *.NAME-node.NAMESPACE.svc and *.NAME-agent.NAMESPACE.svc.
existingSecret: ""
# A Secret whose key `key` is from `rekindle cluster key create`. It turns encryption at rest on, which cannot be undone.
# Pods read it when they start: after a rotation, update the Secret and run `kubectl rollout restart` on both StatefulSets.
encryptionKeySecret: ""
# Further names in the certificate that the chart creates, for clients outside Kubernetes.
extraHosts: []

# The start of callback URLs, such as https://hooks.example.org for an Ingress that passes /api/v1/callbacks/ to the Service's port `web`.
# Default: the Service's own address, which only senders inside Kubernetes reach.
publicUrl: ""

log: info

nodes:
  # To change it after the installation, also set `join`.
  replicas: 3
  # Nodes join the existing cluster instead of bootstrapping one. Set it to add a node or to replace a lost volume, and leave it set.
  join: false
  storage:
    size: 20Gi
    storageClassName: ""
  # Keep it below the storage's size.
  historyBudget: 16GiB
  # Longer than the binary's defaults, because pods share their CPUs.
  heartbeat: 100ms
  electionTimeout: 500ms
  leaseTtl: 10s
  extraArgs: []
  resources:
    requests: {cpu: 250m, memory: 512Mi}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  # Default: nodes prefer different hosts.
  affinity: {}

agents:
  # `null` leaves the number to an autoscaler or to `kubectl scale`.
  replicas: 2
  # Overrides keys of `image`, for an image that is built from it and has your system libraries.
  image: {}
  # How long a terminating agent waits for running steps and hands over its sessions.
  drainSeconds: 60
  # The code cache. It need not be persistent.
  storage:
    persistent: false
    size: 20Gi
    storageClassName: ""
  # The store for large values, which all agents share: s3://BUCKET/PREFIX with credentials in `envFrom`, or a ReadWriteMany claim.
  blobs:
    url: ""
    existingClaim: ""
  # Workers inherit the environment and see the mounts. Pass your apps' secrets here.
  env: []
  envFrom: []
  volumes: []
  volumeMounts: []
  # Default: a pod has no access to the Kubernetes API. Name an account for cloud credentials.
  serviceAccountName: ""
  extraArgs: []
  resources:
    requests: {cpu: 500m, memory: 512Mi}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}

# A Deployment of attached workers for each key, from your own image. Each overrides `workerDefaults`:
#   shop: {image: {repository: registry.example.org/shop, tag: "2026.12.1"}, app: "shop.flows:app", tokenSecret: shop-token, replicas: 3}
workers: {}
workerDefaults:
  image: {repository: "", tag: "", pullPolicy: IfNotPresent}
  command: [python, -m, rekindle, worker]
  app: ""
  # A Secret whose key `token` is from `rekindle cluster token create --serve APP`.
  tokenSecret: ""
  # Default: the image's tag. Quote it, because YAML reads 1.10 as 1.1.
  version: ""
  # Default: the whole app.
  roles: []
  # `null` starts one, and leaves the number to an autoscaler or to `kubectl scale`.
  replicas: null
  # How many steps run at once in a pod. 0 sets no limit, and an SDK older than 0.5.0 ignores it.
  maxSteps: 64
  # Needs KEDA. With the URL of a Prometheus that scrapes the agents, it keeps one pod for each `maxSteps` steps that run or wait,
  # and `replicas` is ignored. `app` is required: it is the name that the code passes to `App`. The series need the labels
  # `namespace` and `pod`, which `serviceMonitor` adds.
  autoscaling: {prometheus: "", app: "", minReplicas: 1, maxReplicas: 10}
  # How long a terminating worker waits for its running steps.
  graceSeconds: 30
  # The port of the readiness probe. 0 turns the probe off, for an image whose SDK is older than 0.5.0.
  healthPort: 9101
  minReadySeconds: 10
  env: []
  envFrom: []
  volumes: []
  volumeMounts: []
  # These override keys of the settings with the same names below.
  podSecurityContext: {}
  securityContext: {}
  serviceAccountName: ""
  resources: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  # Otherwise each restart would make private files readable by the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
