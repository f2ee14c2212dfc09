# Three nodes and two agents with TLS, and attached workers that hold only the CA and a token. See README.md.
x-endpoints: &endpoints "node1:7101,node2:7101,node3:7101"
x-peers: &peers "--peers=1=node1:7101,2=node2:7101,3=node3:7101"
x-secret: &secret "${TRUST:?the absolute path of the directory from rekindle tls create}/secret:/trust/secret:ro"
x-node-tls: &node-tls "${TRUST}/node:/trust/tls:ro"
x-agent-tls: &agent-tls "${TRUST}/agent:/trust/tls:ro"
x-member: &member
  image: rekindle:local
  init: true
  security_opt: ["no-new-privileges:true"]
  environment: {REKINDLE_ENDPOINTS: *endpoints, REKINDLE_SECRET_FILE: /trust/secret, REKINDLE_TLS_DIR: /trust/tls}
x-node: &node
  <<: *member
  entrypoint: [rekindle, node, start, *peers, "--listen=0.0.0.0:7101", --data-dir=/data/node, "--lease-ttl=${LEASE_TTL:-10s}", --heartbeat=200ms, --election-timeout=1s]
x-agent: &agent
  <<: *member
  entrypoint: [rekindle, agent, start, "--listen=0.0.0.0:7201", --data-dir=/data/agent, "--blobs=file:///blobs"]

services:
  node1: {<<: *node, command: [--id=1], volumes: ["node1:/data", *secret, *node-tls], ports: ["127.0.0.1:${NODE_PORT-7101}:7101"]}
  node2: {<<: *node, command: [--id=2], volumes: ["node2:/data", *secret, *node-tls]}
  node3: {<<: *node, command: [--id=3], volumes: ["node3:/data", *secret, *node-tls]}
  east: {<<: *agent, command: [--name=east, "--advertise=east:7201"], volumes: ["east:/data", "blobs:/blobs", *secret, *agent-tls]}
  west: {<<: *agent, command: [--name=west, "--advertise=west:7201"], volumes: ["west:/data", "blobs:/blobs", *secret, *agent-tls]}
  worker:
    image: ${WORKER_IMAGE:-shop}:${WORKER_TAG:-latest}
    profiles: [worker]
    init: true
    entrypoint: [python3, -m, rekindle, worker, "${WORKER_APP:-app:app}", --version, "${WORKER_TAG:-latest}"]
    environment: {REKINDLE_ENDPOINTS: *endpoints, REKINDLE_TLS_CA: /trust/ca.pem, REKINDLE_TOKEN_FILE: /trust/token, REKINDLE_MAX_STEPS: "64", PYTHONHASHSEED: "0"}
    volumes: ["${TRUST}/client/ca.pem:/trust/ca.pem:ro", "${TRUST}/worker.token:/trust/token:ro", "work:/data"]
    stop_grace_period: 40s
    restart: unless-stopped

volumes:
  node1: {}
  node2: {}
  node3: {}
  east: {}
  west: {}
  blobs: {}
  work: {}
