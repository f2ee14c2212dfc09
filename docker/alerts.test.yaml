# promtool test rules alerts.test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: each alert fires after its fault, and none before
    interval: 1m
    input_series:
      - {series: 'rekindle_app_sessions{job="nodes", instance="a", status="paused"}', values: 0x10 2x20}
      - {series: 'rekindle_app_sessions_stranded{job="nodes", instance="a", app="shop"}', values: 0x10 2x20}
      - {series: 'rekindle_sessions_finished_total{job="nodes", instance="a", app="shop", status="completed"}', values: 0+9x31}
      - {series: 'rekindle_sessions_finished_total{job="nodes", instance="a", app="shop", status="failed"}', values: 0x20 1x10}
      - {series: 'rekindle_app_queue_age_seconds{job="nodes", instance="a", app="shop"}', values: 0+60x31}
      - {series: 'rekindle_certificate_expiry_timestamp_seconds{job="nodes", instance="a", certificate="own"}', values: 1815600x31}
      - {series: 'rekindle_history_bytes{job="nodes", instance="a"}', values: 1000x10 1000+1000x20}
      - {series: 'rekindle_history_budget_bytes{job="nodes", instance="a"}', values: 100000x31}
      - {series: 'rekindle_unfinished_bytes{job="nodes", instance="a"}', values: 700x10 800x20}
      - {series: 'rekindle_unfinished_limit_bytes{job="nodes", instance="a"}', values: 1000x31}
      - {series: 'rekindle_app_retry_age_seconds{job="nodes", instance="a", app="shop"}', values: 0+60x31}
      - {series: 'rekindle_app_unresolved_steps{job="nodes", instance="a", app="shop"}', values: 0x20 1x10}
      - {series: 'rekindle_app_workers_absent{job="nodes", instance="a", app="shop"}', values: 0x10 1x20}
      - {series: 'rekindle_cluster_problem{job="nodes", instance="a", problem="node_absent"}', values: 0x10 1x20}
      - {series: 'rekindle_cluster_problem{job="nodes", instance="a", problem="mixed_keys"}', values: 0x10 1x20}
      - {series: 'rekindle_agent_holds_lease{job="agents", instance="b"}', values: 1x10 stale}
      - {series: 'up{job="agents", instance="b"}', values: 1x10 0x20}
      - {series: 'up{job="another-product", instance="c"}', values: 0x31}
      - {series: 'rekindle_leading{job="nodes", instance="a"}', values: 1x10 0x20}
      - {series: 'rekindle_takes_work{job="nodes", instance="a"}', values: 1x10 0x20}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RekindleSessionsPaused"}', value: 1}
          - {labels: '{alertname="RekindleSessionsStranded"}', value: 1}
          - {labels: '{alertname="RekindleSessionsFailed"}', value: 1}
          - {labels: '{alertname="RekindleQueueOld"}', value: 1}
          - {labels: '{alertname="RekindleCertificateExpiring"}', value: 1}
          - {labels: '{alertname="RekindleHistoryFilling"}', value: 1}
          - {labels: '{alertname="RekindleUnfinishedSessionsFilling"}', value: 1}
          - {labels: '{alertname="RekindleNoLeader"}', value: 1}
          - {labels: '{alertname="RekindleDiskUnavailable"}', value: 1}
          - {labels: '{alertname="RekindleStepRetrying"}', value: 1}
          - {labels: '{alertname="RekindleStepsOrphaned"}', value: 1}
          - {labels: '{alertname="RekindleWorkersAbsent"}', value: 1}
          - {labels: '{alertname="RekindleNodeDown"}', value: 1}
          - {labels: '{alertname="RekindleKeysDiffer"}', value: 1}
          - {labels: '{alertname="RekindleAgentDown"}', value: 1}
  - name: a leader that cannot work, and then no node at all
    interval: 1m
    input_series:
      - {series: 'rekindle_leading{job="nodes", instance="a"}', values: 1x10 stale}
      - {series: 'rekindle_cluster_can_work{job="nodes", instance="a"}', values: 1x4 0x5 stale}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="RekindleCannotWork"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="RekindleAllNodesDown"}', value: 1}]
  - name: a rolling restart of two nodes, an agent and the workers fires nothing
    interval: 1m
    input_series:
      - {series: 'rekindle_leading{job="nodes", instance="a"}', values: 1x4 stale 0x14}
      - {series: 'rekindle_cluster_can_work{job="nodes", instance="a"}', values: 1x4 stale 0x14}
      - {series: 'rekindle_leading{job="nodes", instance="b"}', values: 0 0 stale 0 0 0 1x14}
      - {series: 'rekindle_cluster_can_work{job="nodes", instance="b"}', values: 0 0 stale 0 0 0 1 1 0 1x11}
      - {series: 'rekindle_cluster_problem{job="nodes", instance="a", problem="node_absent"}', values: 0 0 1 0 0 stale 0x14}
      - {series: 'rekindle_cluster_problem{job="nodes", instance="b", problem="mixed_keys"}', values: 0x5 1x4 0x9}
      - {series: 'rekindle_app_workers_absent{job="nodes", instance="b", app="shop"}', values: 0x9 1 1 0x8}
      - {series: 'rekindle_agent_holds_lease{job="agents", instance="c"}', values: 1x7 stale 0 1x10}
      - {series: 'up{job="agents", instance="c"}', values: 1x7 0 1x11}
    promql_expr_test:
      - expr: max_over_time(ALERTS{alertstate="firing"}[20m])
        eval_time: 20m
        exp_samples: []
  - name: an agent that stays down for days, and then returns
    interval: 1m
    input_series:
      - {series: 'rekindle_agent_holds_lease{job="agents", instance="c"}', values: 1x4 stale _x2999 1x20}
      - {series: 'up{job="agents", instance="c"}', values: 1x4 0x2999 1x20}
      - {series: 'up{job="other", instance="d"}', values: 0x3025}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RekindleAgentDown", alertstate="firing"})
        eval_time: 50h
        exp_samples: [{labels: '{instance="c"}', value: 1}]
      - expr: ALERTS{alertname="RekindleAgentDown"}
        eval_time: 50h20m
        exp_samples: []
  - name: the alert for stranded sessions names the service that has to release
    interval: 1m
    input_series:
      - {series: 'rekindle_app_sessions_stranded{job="nodes", instance="a", app="shop"}', values: 2x10}
      - {series: 'rekindle_app_service_outdated{job="nodes", instance="a", app="shop", service="bank", revision="2"}', values: 2x10}
    alert_rule_test:
      - {alertname: RekindleSessionsStranded, eval_time: 4m, exp_alerts: []}
      - alertname: RekindleSessionsStranded
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: nodes, app: shop}
            exp_annotations:
              summary: 2 sessions of shop have no worker that can run them
              description: "`rekindle session list --stranded` shows their versions and the causes. Service bank needs the protocol of revision 2."
