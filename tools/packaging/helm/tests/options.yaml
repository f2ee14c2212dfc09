# Takes the branches of the templates that the defaults leave out.
extraHosts: [rekindle.example.org]
encryptionKeySecret: root-key
publicUrl: https://hooks.example.org
nodes:
  join: true
  storage: {storageClassName: fast}
agents:
  replicas: null
  storage: {persistent: true}
  blobs: {existingClaim: blobs}
  env: [{name: REGION, value: east}]
  extraArgs: [--label, gpu]
workers:
  billing:
    image: {repository: billing, tag: "1.10"}
    app: billing:app
    tokenSecret: billing-token
    roles: [bank]
    replicas: 2
    volumes: [{name: cache, emptyDir: {}}]
    volumeMounts: [{name: cache, mountPath: /cache}]
    podSecurityContext: {runAsUser: 1000}
    securityContext: {readOnlyRootFilesystem: false}
