# promtool test rules alerts-test.yml
rule_files: [alerts.yml]
tests:
  # Healthy for 100 minutes, then degraded, then without a leader. Manager b has an outdated state.
  - interval: 1m
    input_series:
      - {series: 'skep_raft_leader{instance="a"}', values: 1+0x200 0+0x100}
      - {series: 'skep_raft_leader{instance="b"}', values: 0+0x300}
      - {series: 'skep_managers{instance="a",state="ready"}', values: 3+0x100 2+0x200}
      - {series: 'skep_managers{instance="a",state="down"}', values: _x100 1+0x200}
      - {series: 'skep_service_desired_tasks{instance="a",service="web"}', values: 3+0x300}
      - {series: 'skep_service_running_tasks{instance="a",service="web"}', values: 3+0x100 2+0x200}
      - {series: 'skep_tasks_waiting_for_volume{instance="a"}', values: 0+0x100 1+0x200}
      - {series: 'skep_tasks_waiting_for_volume{instance="b"}', values: 1+0x300}
      - {series: 'skep_job_last_success_timestamp_seconds{service="never"}', values: 0+0x1700}
      - {series: 'skep_job_last_success_timestamp_seconds{service="daily"}', values: 0+0x1440 86400+0x260}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 90m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 190m
        exp_samples:
          - {labels: '{alertname="SkepQuorumAtRisk"}', value: 1}
          - {labels: '{alertname="SkepReplicasMissing"}', value: 1}
          - {labels: '{alertname="SkepTaskWaitsForVolume"}', value: 1}
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 27h
        exp_samples:
          - {labels: '{alertname="SkepNoLeader"}', value: 1}
          - {labels: '{alertname="SkepJobHasNotSucceeded",service="never"}', value: 1}
