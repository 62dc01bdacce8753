# Prometheus alert rules for swarmd; docs/guide/monitoring.md explains them.
# Each swarm is one scrape job, whose name begins with "swarmd".
groups:
  - name: swarmd-daemons
    rules:
      - alert: SwarmdDown
        expr: up{job=~"swarmd.*"} == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "swarmd on {{ $labels.instance }} does not respond."
      - alert: SwarmdNotActive
        expr: swarmd_local_state{state=~"locked|error|pending"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The state of {{ $labels.instance }} is {{ $labels.state }}: see swarmctl info there."
      - alert: SwarmNetworkServiceDown
        expr: swarmd_network_up == 0 and on (job, instance) swarmd_network_expected == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The network service of {{ $labels.instance }} does not respond: see swarmctl info there."

  - name: swarmd-managers
    rules:
      - alert: SwarmNoLeader
        expr: max by (job) (swarmd_manager_has_leader and on (job, instance) swarm_node_manager == 1) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The swarm has no leader: nothing can be changed, and failed tasks are not replaced."
      - alert: SwarmManagerCutOff
        expr: |
          swarmd_manager_has_leader == 0
          and on (job, instance) swarm_node_manager == 1
          and on (job) swarmd_manager_has_leader == 1
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "The manager {{ $labels.instance }} does not hear the leader."
      - alert: SwarmQuorumAtRisk
        expr: |
          max by (job) (
            swarmd_managers{count="reachable"} < ignoring (count) swarmd_managers{count="total"}
            and swarmd_managers{count="reachable"} <= ignoring (count) swarmd_managers{count="quorum"}
            and on (job, instance) swarm_manager_leader == 1
          )
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Only {{ $value }} managers are reachable: no other may fail."
      - alert: SwarmFrequentElections
        expr: max by (job) (changes(swarmd_raft_term[15m]) and on (job, instance) swarm_manager_leader == 1) > 3
        labels: {severity: warning}
        annotations:
          summary: "The managers held {{ $value }} elections in 15 minutes."
      - alert: SwarmSlowDisk
        expr: histogram_quantile(0.99, rate(swarmd_raft_sync_seconds_bucket[10m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of the manager {{ $labels.instance }} is slow to write the Raft log."

  - name: swarmd-workloads
    rules:
      - alert: SwarmNodeDown
        expr: |
          max by (job, node, node_id, role) (
            swarmd_node_ready{availability!="drain"} and on (job, instance) swarmd_manager_has_leader == 1
          ) == 0
          or max by (job, node, node_id, role) (
            swarmd_node_ready{role="manager"} and on (job, instance) swarmd_manager_has_leader == 1
          ) == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.role }} {{ $labels.node }} is down."
      - alert: SwarmDrainBlocked
        expr: max by (job, node) (swarmd_drain_tasks{state="blocked"} and on (job, instance) swarmd_manager_has_leader == 1) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Tasks cannot leave {{ $labels.node }}, which is being drained."
      - alert: SwarmVolumeUnavailable
        expr: max by (job, volume, node, service) (swarmd_volume_waiting_tasks and on (job, instance) swarmd_manager_has_leader == 1) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The service {{ $labels.service }} waits for its volume {{ $labels.volume }}: see swarmctl task why."
      # Jobs are left out: theirs are not meant to keep running.
      - record: job_service_count:swarmd_service_replicas:max
        expr: |
          max by (job, service, count) (
            swarmd_service_replicas
            and on (job, instance, service) swarmd_service_info{mode=~"replicated|global"}
            and on (job, instance) swarmd_manager_has_leader == 1
          )
      - alert: SwarmServiceDown
        expr: |
          job_service_count:swarmd_service_replicas:max{count="desired"}
          > ignoring (count) (job_service_count:swarmd_service_replicas:max{count="running"} == 0)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The service {{ $labels.service }} runs none of {{ $value }} tasks."
      - alert: SwarmServiceDegraded
        expr: |
          job_service_count:swarmd_service_replicas:max{count="desired"}
          - ignoring (count) (job_service_count:swarmd_service_replicas:max{count="running"} > 0) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The service {{ $labels.service }} lacks {{ $value }} of its tasks."
      - alert: SwarmTasksKeepFailing
        expr: |
          max by (job, service) (
            changes(swarmd_service_last_failure_timestamp_seconds[15m])
            and on (job, instance) swarmd_manager_has_leader == 1
          ) >= 3
        labels: {severity: warning}
        annotations:
          summary: "Tasks of {{ $labels.service }} fail again and again."
      - alert: SwarmUpdatePaused
        expr: max by (job, service) (swarmd_service_update_paused and on (job, instance) swarmd_manager_has_leader == 1) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The update of {{ $labels.service }} is paused."
      - alert: SwarmScheduledJobFailed
        expr: max by (job, service) (swarmd_schedule_last_run_failed and on (job, instance) swarmd_manager_has_leader == 1) == 1
        labels: {severity: warning}
        annotations:
          summary: "The last run of {{ $labels.service }} failed."
      - alert: SwarmScheduledJobOverrun
        expr: max by (job, service) (swarmd_schedule_overrun and on (job, instance) swarmd_manager_has_leader == 1) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A run of {{ $labels.service }} has not ended before the next was due."
      - alert: SwarmScheduledJobLate
        expr: |
          time() - max by (job, service) (
            swarmd_schedule_next_run_timestamp_seconds and on (job, instance) swarmd_manager_has_leader == 1
          ) > 600
        labels: {severity: warning}
        annotations:
          summary: "A run of {{ $labels.service }} was not started in time."

  - name: swarmd-backups-and-certificates
    rules:
      - alert: SwarmBackupFailed
        expr: swarmd_backup_failed == 1
        labels: {severity: warning}
        annotations:
          summary: "The last backup of {{ $labels.instance }} failed: see swarmctl info there."
      - alert: SwarmBackupOverdue
        expr: swarmd_backup_overdue == 1
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "The last good backup of {{ $labels.instance }} is older than its schedule allows."
      - alert: SwarmNoBackupSchedule
        expr: max by (job) (swarmd_backup_scheduled) == 0 and on (job) swarm_node_manager == 1
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "No manager of the swarm has a backup schedule."
      - alert: SwarmNodeCertificateExpiring
        expr: |
          swarmd_certificate_expiry_timestamp_seconds{certificate="node"} - time()
          < (swarmd_certificate_expiry_timestamp_seconds - swarmd_certificate_start_timestamp_seconds) / 10
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has not renewed its certificate, which ends soon."
      - alert: SwarmUserCertificateExpiring
        expr: max by (job, user) (swarmd_user_expiry_timestamp_seconds) - time() < 7 * 86400 > 0
        labels: {severity: info}
        annotations:
          summary: "The certificate of the user {{ $labels.user }} ends within a week: run swarmctl user renew."
      - alert: SwarmRootCertificateExpiring
        expr: max by (job) (swarmd_certificate_expiry_timestamp_seconds{certificate="root"}) - time() < 90 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The root certificate ends within 90 days: run swarmctl ca --rotate."
