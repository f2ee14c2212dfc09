# Prometheus alert rules for a Rekindle cluster. Check changes with `promtool test rules alerts.test.yaml`.
# If one Prometheus scrapes several clusters, add the label that tells them apart to each `by`, and repeat the rule with `absent` for each cluster.
groups:
  - name: rekindle
    rules:
      - alert: RekindleSessionsPaused
        expr: max by (job) (rekindle_app_sessions{status="paused"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} sessions are paused until an operator resumes them"
          description: "`rekindle session list --status paused` shows the reasons."
      - alert: RekindleSessionsStranded
        expr: max by (job, app) (rekindle_app_sessions_stranded) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} sessions of {{ $labels.app }} have no worker that can run them"
          description: >-
            `rekindle session list --stranded` shows their versions and the causes.
            {{- range printf "rekindle_app_service_outdated{job=%q, app=%q} > 0" $labels.job $labels.app | query }}
            Service {{ .Labels.service }} needs the protocol of revision {{ .Labels.revision }}.{{ end }}
      - alert: RekindleSessionsFailed
        expr: sum by (job, app, status) (increase(rekindle_sessions_finished_total{status=~"failed|timed_out"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: 'Sessions of {{ $labels.app }} ended as {{ $labels.status }}'
          description: "`rekindle session list --status failed,timed_out` shows the reasons."
      - alert: RekindleQueueOld
        expr: max by (job, app) (rekindle_app_queue_age_seconds) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A session of {{ $labels.app }} has been queued for more than 10 minutes"
          description: "`rekindle session list --status queued` shows what it waits for."
      - alert: RekindleCertificateExpiring
        expr: rekindle_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within three weeks"
          description: "Renew it with `rekindle tls create`. Processes reload certificates without a restart."
      - alert: RekindleHistoryFilling
        expr: max by (job) (predict_linear(rekindle_history_bytes[6h], 3 * 86400) / rekindle_history_budget_bytes) >= 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "At their recent growth, the stored sessions fill their budget within three days, and the cluster then rejects new sessions"
          description: "Raise `--history-budget`, shorten `keep`, or run `rekindle session delete --app APP`."
      - alert: RekindleUnfinishedSessionsFilling
        expr: max by (job) (rekindle_unfinished_bytes / rekindle_unfinished_limit_bytes) > 0.75
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Unfinished sessions take {{ $value | humanizePercentage }} of the size at which the cluster rejects new sessions"
          description: "`rekindle app list` shows which apps have them. Cancel abandoned or queued sessions, or use several clusters."
      - alert: RekindleStepRetrying
        expr: max by (job, app) (rekindle_app_retry_age_seconds) > 900
        labels: {severity: warning}
        annotations:
          summary: "A step of {{ $labels.app }} has been failing for more than 15 minutes"
          description: "`rekindle session list --retrying` shows the steps and their errors."
      - alert: RekindleStepsOrphaned
        expr: max by (job, app) (rekindle_app_unresolved_steps) > 0
        labels: {severity: warning}
        annotations:
          summary: "Steps of {{ $labels.app }} may have taken effect, and were not undone"
          description: "`rekindle session list --app {{ $labels.app }} --orphaned` lists the sessions, and `rekindle session resolve` closes each case."
      - alert: RekindleWorkersAbsent
        expr: max by (job, app) (rekindle_app_workers_absent) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "App {{ $labels.app }} has no attached worker"
          description: "`rekindle app workers {{ $labels.app }}` shows the versions that lack one."
      # The last line keeps it firing after the agent's own metrics have left the range.
      - alert: RekindleAgentDown
        expr: |
          rekindle_agent_holds_lease == 0
          or (up == 0 and on (job, instance) last_over_time(rekindle_agent_holds_lease[1d]))
          or (up == 0 and on (job, instance) last_over_time(ALERTS{alertname="RekindleAgentDown"}[1d]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The agent at {{ $labels.instance }} is down or holds no lease"
          description: "`rekindle agent list` shows the agents that remain."
      - alert: RekindleNodeDown
        expr: max by (job) (rekindle_cluster_problem{problem="node_absent"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A node does not answer the leader"
          description: "`rekindle cluster status` names it. Start it, or run `rekindle cluster replace` if its disk is lost."
      - alert: RekindleKeysDiffer
        expr: max by (job) (rekindle_cluster_problem{problem="mixed_keys"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A node or agent has no encryption key, or a key rotation is unfinished"
          description: "`rekindle cluster status` shows the key of each process. Restart the others with the current key file."
      - alert: RekindleAllNodesDown
        expr: absent(rekindle_leading)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node reports metrics"
          description: "`rekindle health` shows which nodes answer. Start the others."
      - alert: RekindleNoLeader
        expr: max by (job) (rekindle_leading) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The cluster has no leader with a quorum"
          description: "`rekindle cluster status --stale` shows which nodes answer."
      - alert: RekindleCannotWork
        expr: max by (job) (rekindle_cluster_can_work) == 0 and max by (job) (rekindle_leading) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The cluster has a leader, but no agent, no free space or no majority that stores entries"
          description: "`rekindle cluster status` shows the cause and its remedy."
      - alert: RekindleDiskUnavailable
        expr: rekindle_takes_work == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full or hangs"
          description: "Free space on it. `rekindle cluster status` shows whether the cluster can still work."
