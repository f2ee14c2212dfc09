# Asks the nodes and agents of compose.yaml.
global:
  scrape_interval: 5s
rule_files: [alerts.yaml]
scrape_configs:
  - job_name: nodes
    static_configs:
      - targets: ["node1:9101", "node2:9101", "node3:9101"]
  - job_name: local-supervisors
    static_configs:
      - targets: ["east:9101", "west:9101"]
