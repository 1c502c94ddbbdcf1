groups:
  - name: clusterd
    rules:
      - alert: NoLeader
        expr: sum(clusterd_leader) == 0 or absent(clusterd_leader)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: No server is the leader. Pods keep running, but nothing is replaced or changed.
          fix: Start the missing servers. See "clusterd get servers" and the log of each server.
      - alert: ServerDown
        expr: up{job="clusterd"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Server {{ $labels.instance }} does not answer.
          fix: Run "systemctl status clusterd" on it. The cluster needs a majority of its servers.
      - alert: StoreNearlyFull
        expr: clusterd_store_in_use_bytes / clusterd_store_quota_bytes > 0.8
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: The store of {{ $labels.instance }} is {{ $value | humanizePercentage }} full. From 90% on, it accepts only deletes.
          fix: Delete objects that nobody needs, such as finished jobs, configs and secrets.
      - alert: DiskNearlyFull
        expr: clusterd_disk_available_bytes / clusterd_disk_size_bytes < 0.15
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The disk of {{ $labels.role }} {{ $labels.instance }} has only {{ $value | humanizePercentage }} of its space left.
          fix: Delete files that do not belong to clusterd, or volumes that nobody needs, or enlarge the disk.
      - alert: DiskFull
        expr: clusterd_disk_available_bytes / clusterd_disk_size_bytes < 0.03
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The disk of {{ $labels.role }} {{ $labels.instance }} is full. Without space, a server stops and a node starts no pod.
          fix: Free space on the file system of the data directory now.
      - alert: DiskOutOfInodes
        expr: clusterd_disk_inodes_free / clusterd_disk_inodes < 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The disk of {{ $labels.role }} {{ $labels.instance }} has only {{ $value | humanizePercentage }} of its inodes left.
          fix: Find the directory with many files with "du --inodes -x /" on the machine, or enlarge the disk.
      - alert: CertificateNotRenewed
        expr: (clusterd_certificate_expiration_timestamp_seconds - time()) / clusterd_certificate_lifetime_seconds < 0.15
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The certificate of {{ $labels.role }} {{ $labels.instance }} was not renewed, and expires soon.
          fix: Check the clock of the machine, and run "clusterd logs {{ $labels.role }}/{{ $labels.instance }}".
      - alert: AuthorityExpiring
        expr: min(clusterd_authority_expiration_timestamp_seconds) - time() < 180 * 86400
        labels: { severity: warning }
        annotations:
          summary: The certificate authority of the cluster expires within 180 days.
          fix: Run "clusterd keys rotate authorities", and give the new ca.crt to all clients.
      - alert: ClusterPassive
        expr: max(clusterd_passive) == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The cluster was restored and is passive. It makes no backups, and starts no scheduled jobs.
          fix: If the original cluster is off for good, run "clusterd activate". Never activate a recovery drill.
      - alert: SnapshotNotSaved
        expr: time() - clusterd_snapshot_success_due_timestamp_seconds{to="disk"} > 3600
        labels: { severity: warning }
        annotations:
          summary: Server {{ $labels.instance }} has stopped saving snapshots of the cluster.
          fix: Run "clusterd get servers -o wide".
      - alert: SnapshotNotUploaded
        expr: time() - max(clusterd_snapshot_success_due_timestamp_seconds{to="repository"}) > 3600
        labels: { severity: warning }
        annotations:
          summary: The snapshots of the cluster no longer reach their repository.
          fix: Run "clusterd get servers -o wide". Check that the leader has the setting snapshot_to.
      - alert: NodeNotReady
        expr: kube_node_status_condition{condition="Ready",status="true"} == 0 unless on (node) clusterd_node_departing
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} is not ready.
          fix: Run "clusterd describe node {{ $labels.node }}".
      - alert: EdgeDown
        expr: clusterd_edge_up == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.instance }} does not serve routes.
          fix: Run "clusterd why" for any route, or "clusterd logs node/{{ $labels.instance }}".
      - alert: RouteErrors
        expr: (sum by (namespace, route) (rate(clusterd_edge_requests_total{route!="",code=~"5.."}[5m])) unless on (namespace, route) rate(clusterd_edge_errors_total{reason="paused"}[5m]) > 0) / sum by (namespace, route) (rate(clusterd_edge_requests_total[5m])) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Route {{ $labels.route }} in {{ $labels.namespace }} answers {{ $value | humanizePercentage }} of its requests with an error.
          fix: Run "clusterd logs route/{{ $labels.route }} -n {{ $labels.namespace }} --tail 100".
      - alert: RolloutFailed
        expr: max by (namespace, app) (clusterd_app_rollout_phase{phase=~"failed|paused|rolled_back"} or clusterd_app_rollout_rolled_back) == 1
        labels: { severity: warning }
        annotations:
          summary: The last rollout of app {{ $labels.app }} in {{ $labels.namespace }} failed.
          fix: Run "clusterd why app/{{ $labels.app }} -n {{ $labels.namespace }}".
      - alert: AppNotAvailable
        expr: |
          max by (namespace, app) (
               label_replace(kube_deployment_spec_replicas > 0 and kube_deployment_status_replicas_available == 0, "app", "$1", "deployment", "(.*)")
            or label_replace(kube_statefulset_replicas > 0 and kube_statefulset_status_replicas_ready == 0, "app", "$1", "statefulset", "(.*)")
            or label_replace(kube_daemonset_status_desired_number_scheduled > 0 and kube_daemonset_status_number_ready == 0, "app", "$1", "daemonset", "(.*)")
          )
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: App {{ $labels.app }} in {{ $labels.namespace }} has no ready pod.
          fix: Run "clusterd why app/{{ $labels.app }} -n {{ $labels.namespace }}".
      - alert: AppMetricUnavailable
        expr: max by (namespace, app) (clusterd_app_metric_available) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: App {{ $labels.app }} in {{ $labels.namespace }} cannot scale by its metric.
          fix: Run "clusterd why app/{{ $labels.app }} -n {{ $labels.namespace }}".
      - alert: AppHasNoPrimary
        expr: max by (namespace, app) (clusterd_app_has_primary) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: No member of app {{ $labels.app }} in {{ $labels.namespace }} is the primary.
          fix: Run "clusterd why app/{{ $labels.app }} -n {{ $labels.namespace }}".
      - alert: PodPending
        expr: kube_pod_status_phase{phase="Pending"} == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Pod {{ $labels.pod }} in {{ $labels.namespace }} has not started for 10 minutes.
          fix: Run "clusterd why pod/{{ $labels.pod }} -n {{ $labels.namespace }}".
      - alert: CrashLoop
        expr: increase(kube_pod_container_status_restarts_total[15m]) > 3
        labels: { severity: warning }
        annotations:
          summary: Container {{ $labels.container }} of pod {{ $labels.pod }} in {{ $labels.namespace }} restarts again and again.
          fix: Run "clusterd logs pod/{{ $labels.pod }} -n {{ $labels.namespace }} -c {{ $labels.container }} --previous".
      - alert: OutOfMemory
        expr: increase(container_oom_events_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: The kernel killed a process of container {{ $labels.container }} of pod {{ $labels.pod }} in {{ $labels.namespace }}, because memory ran out.
          fix: Increase memory of the container, or find out why it needs more.
      - alert: MemoryNearlyFull
        expr: container_memory_working_set_bytes / (container_spec_memory_limit_bytes > 0) > 0.9
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Container {{ $labels.container }} of pod {{ $labels.pod }} in {{ $labels.namespace }} uses {{ $value | humanizePercentage }} of its memory.
          fix: Increase memory of the container before the kernel kills it.
      - alert: CPUThrottled
        expr: rate(container_cpu_cfs_throttled_periods_total[5m]) / (rate(container_cpu_cfs_periods_total[5m]) > 0) > 0.5
        for: 15m
        labels: { severity: info }
        annotations:
          summary: Container {{ $labels.container }} of pod {{ $labels.pod }} in {{ $labels.namespace }} waits in {{ $value | humanizePercentage }} of the time because of its CPU limit.
          fix: Increase limits.cpu of the container, or remove it.
      - alert: VolumeNearlyFull
        expr: kubelet_volume_stats_available_bytes / kubelet_volume_stats_capacity_bytes < 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Volume {{ $labels.persistentvolumeclaim }} in {{ $labels.namespace }} has only {{ $value | humanizePercentage }} of its space left.
          fix: Increase the size of the volume. Its pods keep running.
      - alert: VolumeOutOfInodes
        expr: kubelet_volume_stats_inodes_free / kubelet_volume_stats_inodes < 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Volume {{ $labels.persistentvolumeclaim }} in {{ $labels.namespace }} has only {{ $value | humanizePercentage }} of its inodes left.
          fix: Delete files in the volume, or increase its size, which adds inodes.
      - alert: VolumeMoveMismatch
        expr: clusterd_volume_move_step{step="mismatch"} == 1
        labels: { severity: critical }
        annotations:
          summary: Volume {{ $labels.persistentvolumeclaim }} in {{ $labels.namespace }} may have wrong data since its move.
          fix: Follow the runbook "A move has a mismatch". The previous node has kept its file.
      - alert: VolumeBackupOverdue
        expr: time() - clusterd_volume_backup_due_timestamp_seconds > 3600
        labels: { severity: warning }
        annotations:
          summary: The backup of volume {{ $labels.persistentvolumeclaim }} in {{ $labels.namespace }} is more than an hour late.
          fix: Run "clusterd volume backup {{ $labels.persistentvolumeclaim }} -n {{ $labels.namespace }}", and see the runbook "Backups fail".
      - alert: VolumeRestoreTestFailed
        expr: clusterd_volume_restore_test_failed == 1
        labels: { severity: warning }
        annotations:
          summary: A backup of volume {{ $labels.persistentvolumeclaim }} in {{ $labels.namespace }} has failed its restore test.
          fix: Run "clusterd volume backups {{ $labels.persistentvolumeclaim }} -n {{ $labels.namespace }}", and see the runbook "Backups fail".
      - alert: ScheduledJobNotSucceeding
        expr: time() - clusterd_cronjob_success_due_timestamp_seconds > 3600 and kube_cronjob_spec_suspend == 0
        labels: { severity: warning }
        annotations:
          summary: Job {{ $labels.cronjob }} in {{ $labels.namespace }} has stopped succeeding. Its runs fail, hang or are skipped.
          fix: Run "clusterd why job/{{ $labels.cronjob }} -n {{ $labels.namespace }}".
      - alert: JobFailed
        expr: kube_job_failed == 1 and on (namespace, job_name) time() - kube_job_status_completion_time < 3600
        labels: { severity: warning }
        annotations:
          summary: Run {{ $labels.job_name }} in {{ $labels.namespace }} failed.
          fix: Run "clusterd get jobs -n {{ $labels.namespace }}", and "clusterd why" for the job.
      - alert: RouteCertificatePending
        expr: clusterd_route_certificate_pending == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Route {{ $labels.route }} in {{ $labels.namespace }} does not get a new certificate.
          fix: Run "clusterd why route/{{ $labels.route }} -n {{ $labels.namespace }}".
      - alert: RouteCertificateExpiring
        expr: clusterd_route_certificate_expiration_timestamp_seconds{issuer="secret"} - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: The certificate of route {{ $labels.route }} in {{ $labels.namespace }} expires within 14 days.
          fix: Put a new certificate into the secret of the route.
