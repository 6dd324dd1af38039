# Alert rules for the metrics of one cluster. Scrape all managers, and name this file in Prometheus's `rule_files`.
# Only the leader's values count, because a manager that is cut off keeps reporting its last state.
groups:
  - name: skep
    rules:
      - alert: SkepNoLeader
        expr: absent(skep_raft_leader == 1)
        for: 1m
        annotations:
          summary: The cluster has no leader, so no failed task is replaced.
      - alert: SkepQuorumAtRisk
        expr: |
          sum by (instance) (skep_managers{state="ready"}) - 1 <= sum by (instance) (skep_managers) / 2
            and on (instance) skep_managers{state!="ready"}
            and on (instance) skep_raft_leader == 1
        for: 5m
        annotations:
          summary: A manager is down, and the loss of one more ends the quorum.
      - alert: SkepReplicasMissing
        expr: max by (service) (skep_service_desired_tasks - skep_service_running_tasks and on (instance) skep_raft_leader == 1) > 0
        for: 5m
        annotations:
          summary: "Tasks are missing; see: skep service ps {{ $labels.service }}"
      - alert: SkepTaskWaitsForVolume
        expr: max(skep_tasks_waiting_for_volume and on (instance) skep_raft_leader == 1) > 0
        for: 5m
        annotations:
          summary: "A task waits for its data; see: skep volume ls --cluster"
      # For daily jobs. One that has never succeeded counts once it has existed for as long.
      - alert: SkepJobHasNotSucceeded
        expr: |
          time() - max by (service) (skep_job_last_success_timestamp_seconds) > 26 * 3600
            and on (service) skep_job_last_success_timestamp_seconds offset 26h
        annotations:
          summary: "No run has succeeded for 26 hours; see: skep job history {{ $labels.service }}"
