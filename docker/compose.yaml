# Three nodes and two agents. `docker/README.md` says what to try on them.
# Read by docker-compose 1.29 and by Compose v2.
x-rekindle: &rekindle
  image: rekindle:local
  init: true
  security_opt: ["no-new-privileges:true"]
# A node needs its volume and nothing else.
x-node: &node
  <<: *rekindle
  image: ${NODE_IMAGE:-rekindle:local}
  read_only: true
  cap_drop: [ALL]
x-health: &health
  interval: 2s
  timeout: 5s
  retries: 15

services:
  node1:
    <<: *node
    build: &build
      context: ..
      dockerfile: docker/Dockerfile
      target: ${REKINDLE_TARGET:-built}
      args:
        RUST_IMAGE: ${RUST_IMAGE:-rust:1.100-bookworm}
        RUNTIME_IMAGE: ${RUNTIME_IMAGE:-debian:bookworm-slim}
    command: [node, start, --id, "1", --listen, "0.0.0.0:7101", --peers, "1=node1:7101,2=node2:7102,3=node3:7103", --data-dir, /data/node, --metrics, "0.0.0.0:9101", --insecure]
    environment: {REKINDLE_ENDPOINTS: "127.0.0.1:7101"}
    ports: ["127.0.0.1:7101:7101"]
    volumes: ["node1:/data"]
    healthcheck: {<<: *health, test: [CMD, rekindle, health, --timeout, 3s]}
  node2:
    <<: *node
    command: [node, start, --id, "2", --listen, "0.0.0.0:7102", --peers, "1=node1:7101,2=node2:7102,3=node3:7103", --data-dir, /data/node, --metrics, "0.0.0.0:9101", --insecure]
    environment: {REKINDLE_ENDPOINTS: "127.0.0.1:7102"}
    ports: ["127.0.0.1:7102:7102"]
    volumes: ["node2:/data"]
    healthcheck: {<<: *health, test: [CMD, rekindle, health, --timeout, 3s]}
    depends_on: [node1]
  node3:
    <<: *node
    command: [node, start, --id, "3", --listen, "0.0.0.0:7103", --peers, "1=node1:7101,2=node2:7102,3=node3:7103", --data-dir, /data/node, --metrics, "0.0.0.0:9101", --insecure]
    environment: {REKINDLE_ENDPOINTS: "127.0.0.1:7103"}
    ports: ["127.0.0.1:7103:7103"]
    volumes: ["node3:/data"]
    healthcheck: {<<: *health, test: [CMD, rekindle, health, --timeout, 3s]}
    depends_on: [node1]
  east:
    <<: *rekindle
    command: [agent, start, --name, east, --listen, "0.0.0.0:7201", --advertise, "east:7201", --data-dir, /data/agent, --blobs, "file:///blobs", --metrics, "0.0.0.0:9101", --insecure]
    environment: {REKINDLE_ENDPOINTS: "node1:7101,node2:7102,node3:7103"}
    volumes: ["east:/data", "blobs:/blobs"]
    healthcheck: {<<: *health, test: [CMD, rekindle, health, --agent, east, --timeout, 3s]}
    depends_on: [node1, node2, node3]
  west:
    <<: *rekindle
    command: [agent, start, --name, west, --listen, "0.0.0.0:7202", --advertise, "west:7202", --data-dir, /data/agent, --blobs, "file:///blobs", --metrics, "0.0.0.0:9101", --insecure]
    environment: {REKINDLE_ENDPOINTS: "node1:7101,node2:7102,node3:7103"}
    volumes: ["west:/data", "blobs:/blobs"]
    healthcheck: {<<: *health, test: [CMD, rekindle, health, --agent, west, --timeout, 3s]}
    depends_on: [node1, node2, node3]
  # `up -d worker` attaches the app WORKER_APP in your own image, WORKER_IMAGE:WORKER_TAG.
  worker:
    <<: *rekindle
    image: ${WORKER_IMAGE:-shop}:${WORKER_TAG:-latest}
    profiles: [worker]
    entrypoint: [python3, -m, rekindle, worker, "${WORKER_APP:-app:app}", --version, "${WORKER_TAG:-latest}"]
    environment: {REKINDLE_ENDPOINTS: "node1:7101,node2:7102,node3:7103", REKINDLE_MAX_STEPS: "64", PYTHONHASHSEED: "0"}
    stop_grace_period: 40s
    restart: unless-stopped
    depends_on: [east, west]
  # `run --rm validate` crawls on the cluster, and exits with 0 if that completes.
  validate:
    <<: *rekindle
    profiles: [tools]
    command: [session, start, /examples/crawler/crawler.toml, --watch, --plain]
    environment: {REKINDLE_ENDPOINTS: "node1:7101,node2:7102,node3:7103"}
    depends_on:
      east: {condition: service_healthy}
      west: {condition: service_healthy}
  # `run --rm faults RULES` is nft in the network of another service: node1, or the one that VICTIM names.
  faults:
    <<: *rekindle
    profiles: [tools]
    entrypoint: [nft]
    cap_add: [NET_ADMIN]
    network_mode: service:${VICTIM:-node1}
  # With `--profile watch`: http://127.0.0.1:3000, and http://127.0.0.1:9090 for questions of your own.
  prometheus:
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.16.0}
    profiles: [watch]
    volumes: ["./prometheus.yaml:/etc/prometheus/prometheus.yml:ro", "./alerts.yaml:/etc/prometheus/alerts.yaml:ro"]
    ports: ["127.0.0.1:9090:9090"]
  grafana:
    image: ${GRAFANA_IMAGE:-grafana/grafana:13.3.1}
    profiles: [watch]
    environment: {GF_AUTH_ANONYMOUS_ENABLED: "true", GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/provisioning/dashboards/rekindle.json}
    volumes: ["./grafana:/etc/grafana/provisioning:ro"]
    ports: ["127.0.0.1:3000:3000"]
    depends_on: [prometheus]

volumes:
  node1: {}
  node2: {}
  node3: {}
  east: {}
  west: {}
  blobs: {}
