# The default values of release be91d4be.
image: {repository: '', tag: '', pullPolicy: IfNotPresent}
imagePullSecrets: []
existingSecret: ''
extraHosts: []
log: info
nodes:
  replicas: 3
  join: false
  storage: {size: 20Gi, storageClassName: ''}
  historyBudget: 16GiB
  heartbeat: 100ms
  electionTimeout: 500ms
  leaseTtl: 10s
  extraArgs: []
  resources:
    requests: {cpu: 250m, memory: 512Mi}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
agents:
  replicas: 2
  image: {}
  drainSeconds: 60
  storage: {persistent: false, size: 20Gi, storageClassName: ''}
  blobs: {url: '', existingClaim: ''}
  env: []
  envFrom: []
  volumes: []
  volumeMounts: []
  serviceAccountName: ''
  extraArgs: []
  resources:
    requests: {cpu: 500m, memory: 512Mi}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
