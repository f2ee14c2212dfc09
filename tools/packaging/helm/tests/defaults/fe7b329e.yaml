# The default values of release fe7b329e.
image: {repository: '', tag: '', pullPolicy: IfNotPresent}
imagePullSecrets: []
existingSecret: ''
extraHosts: []
publicUrl: ''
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
workers: {}
workerDefaults:
  image: {repository: '', tag: '', pullPolicy: IfNotPresent}
  command: [python, -m, rekindle, worker]
  app: ''
  tokenSecret: ''
  version: ''
  roles: []
  replicas: null
  graceSeconds: 30
  minReadySeconds: 10
  env: []
  envFrom: []
  serviceAccountName: ''
  resources: {}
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
