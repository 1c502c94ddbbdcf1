# Run "promtool test rules rules_test.yml". Each alert fires with its series, and no alert fires in a healthy cluster.
rule_files: [rules.yml]
evaluation_interval: 1m
tests:
  - name: NoLeader
    interval: 1m
    input_series:
      - { series: 'clusterd_leader{instance="s1"}', values: '0x30' }
      - { series: 'clusterd_leader{instance="s2"}', values: '0x30' }
    alert_rule_test:
      - eval_time: 5m
        alertname: NoLeader
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: No server is the leader. Pods keep running, but nothing is replaced or changed.
              fix: Start the missing servers. See "clusterd get servers" and the log of each server.
  - name: ClusterPassive
    interval: 1m
    input_series:
      - { series: 'clusterd_passive{instance="s1"}', values: '1x10 0x10' }
    alert_rule_test:
      - eval_time: 6m
        alertname: ClusterPassive
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: The cluster was restored and is passive. It makes no backups, and starts no scheduled jobs.
              fix: If the original cluster is off for good, run "clusterd activate". Never activate a recovery drill.
      - eval_time: 15m
        alertname: ClusterPassive
  - name: ServerDown
    interval: 1m
    input_series:
      - { series: 'up{job="clusterd",instance="s1"}', values: '0x30' }
      - { series: 'clusterd_leader{instance="s0"}', values: '1x30' }
    alert_rule_test:
      - eval_time: 5m
        alertname: ServerDown
        exp_alerts:
          - exp_labels: { severity: warning, job: clusterd, instance: s1 }
            exp_annotations:
              summary: Server s1 does not answer.
              fix: Run "systemctl status clusterd" on it. The cluster needs a majority of its servers.
  - name: StoreNearlyFull
    interval: 1m
    input_series:
      - { series: 'clusterd_store_in_use_bytes{instance="s1"}', values: '85x30' }
      - { series: 'clusterd_store_quota_bytes{instance="s1"}', values: '100x30' }
      - { series: 'clusterd_leader{instance="s0"}', values: '1x30' }
    alert_rule_test:
      - eval_time: 15m
        alertname: StoreNearlyFull
        exp_alerts:
          - exp_labels: { severity: critical, instance: s1 }
            exp_annotations:
              summary: The store of s1 is 85% full. From 90% on, it accepts only deletes.
              fix: Delete objects that nobody needs, such as finished jobs, configs and secrets.
  - name: NodeNotReady
    interval: 1m
    input_series:
      - { series: 'kube_node_status_condition{node="w1",condition="Ready",status="true"}', values: '0x30' }
      - { series: 'kube_node_status_condition{node="web-a",condition="Ready",status="true"}', values: '0x30' }
      - { series: 'clusterd_node_departing{node="web-a"}', values: '1x30' }
      - { series: 'clusterd_leader{instance="s0"}', values: '1x30' }
    alert_rule_test:
      - eval_time: 10m
        alertname: NodeNotReady
        exp_alerts:
          - exp_labels: { severity: warning, node: w1, condition: Ready, status: "true" }
            exp_annotations:
              summary: Node w1 is not ready.
              fix: Run "clusterd describe node w1".
  - name: RolloutFailed
    interval: 1m
    input_series:
      - { series: 'clusterd_app_rollout_phase{namespace="shop",app="web",phase="complete"}', values: '1x30' }
      - { series: 'clusterd_app_rollout_rolled_back{namespace="shop",app="web"}', values: '1x30' }
      - { series: 'clusterd_leader{instance="s0"}', values: '1x30' }
    alert_rule_test:
      - eval_time: 5m
        alertname: RolloutFailed
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, app: web }
            exp_annotations:
              summary: The last rollout of app web in shop failed.
              fix: Run "clusterd why app/web -n shop".
  - name: RolloutFailed with on_failure = pause
    interval: 1m
    input_series:
      - { series: 'clusterd_app_rollout_phase{namespace="shop",app="api",phase="paused"}', values: '1x30' }
    alert_rule_test:
      - eval_time: 5m
        alertname: RolloutFailed
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, app: api }
            exp_annotations:
              summary: The last rollout of app api in shop failed.
              fix: Run "clusterd why app/api -n shop".
  - name: AppMetricUnavailable
    interval: 1m
    input_series:
      - { series: 'clusterd_app_metric_available{namespace="shop",app="mail"}', values: '0x30' }
      - { series: 'clusterd_app_metric_available{namespace="shop",app="pdf"}', values: '1x30' }
    alert_rule_test:
      - eval_time: 10m
        alertname: AppMetricUnavailable
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, app: mail }
            exp_annotations:
              summary: App mail in shop cannot scale by its metric.
              fix: Run "clusterd why app/mail -n shop".
  - name: AppHasNoPrimary
    interval: 1m
    input_series:
      - { series: 'clusterd_app_has_primary{namespace="shop",app="db"}', values: '0x30' }
      - { series: 'clusterd_app_has_primary{namespace="shop",app="cache"}', values: '1x30' }
    alert_rule_test:
      - eval_time: 5m
        alertname: AppHasNoPrimary
        exp_alerts:
          - exp_labels: { severity: critical, namespace: shop, app: db }
            exp_annotations:
              summary: No member of app db in shop is the primary.
              fix: Run "clusterd why app/db -n shop".
  - name: AppNotAvailable
    interval: 1m
    input_series:
      - { series: 'kube_deployment_spec_replicas{namespace="shop",deployment="web"}', values: '2x30' }
      - { series: 'kube_deployment_status_replicas_available{namespace="shop",deployment="web"}', values: '0x30' }
      - { series: 'kube_statefulset_replicas{namespace="shop",statefulset="queue"}', values: '3x30' }
      - { series: 'kube_statefulset_status_replicas_ready{namespace="shop",statefulset="queue"}', values: '0x30' }
      - { series: 'kube_statefulset_replicas{namespace="shop",statefulset="cache"}', values: '3x30' }
      - { series: 'kube_statefulset_status_replicas_ready{namespace="shop",statefulset="cache"}', values: '1x30' }
      - { series: 'kube_daemonset_status_desired_number_scheduled{namespace="shop",daemonset="collector"}', values: '5x30' }
      - { series: 'kube_daemonset_status_number_ready{namespace="shop",daemonset="collector"}', values: '0x30' }
      - { series: 'kube_daemonset_status_desired_number_scheduled{namespace="shop",daemonset="gpu"}', values: '0x30' }
      - { series: 'kube_daemonset_status_number_ready{namespace="shop",daemonset="gpu"}', values: '0x30' }
    alert_rule_test:
      - eval_time: 5m
        alertname: AppNotAvailable
        exp_alerts:
          - exp_labels: { severity: critical, namespace: shop, app: web }
            exp_annotations:
              summary: App web in shop has no ready pod.
              fix: Run "clusterd why app/web -n shop".
          - exp_labels: { severity: critical, namespace: shop, app: queue }
            exp_annotations:
              summary: App queue in shop has no ready pod.
              fix: Run "clusterd why app/queue -n shop".
          - exp_labels: { severity: critical, namespace: shop, app: collector }
            exp_annotations:
              summary: App collector in shop has no ready pod.
              fix: Run "clusterd why app/collector -n shop".
  - name: PodPending
    interval: 1m
    input_series:
      - { series: 'kube_pod_status_phase{namespace="shop",pod="web-1",phase="Pending"}', values: '1x30' }
      - { series: 'clusterd_leader{instance="s0"}', values: '1x30' }
    alert_rule_test:
      - eval_time: 15m
        alertname: PodPending
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, pod: web-1, phase: Pending }
            exp_annotations:
              summary: Pod web-1 in shop has not started for 10 minutes.
              fix: Run "clusterd why pod/web-1 -n shop".
  - name: CrashLoop
    interval: 1m
    input_series:
      - { series: 'kube_pod_container_status_restarts_total{namespace="shop",pod="web-1",container="main"}', values: '0+1x30' }
      - { series: 'clusterd_leader{instance="s0"}', values: '1x30' }
    alert_rule_test:
      - eval_time: 20m
        alertname: CrashLoop
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, pod: web-1, container: main }
            exp_annotations:
              summary: Container main of pod web-1 in shop restarts again and again.
              fix: Run "clusterd logs pod/web-1 -n shop -c main --previous".
  - name: OutOfMemory
    interval: 1m
    input_series:
      - { series: 'container_oom_events_total{namespace="shop",pod="web-1",container="main"}', values: '0x10 1x20' }
      - { series: 'clusterd_leader{instance="s0"}', values: '1x30' }
    alert_rule_test:
      - eval_time: 15m
        alertname: OutOfMemory
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, pod: web-1, container: main }
            exp_annotations:
              summary: The kernel killed a process of container main of pod web-1 in shop, because memory ran out.
              fix: Increase memory of the container, or find out why it needs more.
  - name: MemoryNearlyFull
    interval: 1m
    input_series:
      - { series: 'container_memory_working_set_bytes{namespace="shop",pod="web-1",container="main"}', values: '95x30' }
      - { series: 'container_spec_memory_limit_bytes{namespace="shop",pod="web-1",container="main"}', values: '100x30' }
      - { series: 'clusterd_leader{instance="s0"}', values: '1x30' }
    alert_rule_test:
      - eval_time: 15m
        alertname: MemoryNearlyFull
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, pod: web-1, container: main }
            exp_annotations:
              summary: Container main of pod web-1 in shop uses 95% of its memory.
              fix: Increase memory of the container before the kernel kills it.
  - name: CPUThrottled
    interval: 1m
    input_series:
      - { series: 'container_cpu_cfs_throttled_periods_total{namespace="shop",pod="web-1",container="main"}', values: '0+60x30' }
      - { series: 'container_cpu_cfs_periods_total{namespace="shop",pod="web-1",container="main"}', values: '0+100x30' }
      - { series: 'clusterd_leader{instance="s0"}', values: '1x30' }
    alert_rule_test:
      - eval_time: 25m
        alertname: CPUThrottled
        exp_alerts:
          - exp_labels: { severity: info, namespace: shop, pod: web-1, container: main }
            exp_annotations:
              summary: Container main of pod web-1 in shop waits in 60% of the time because of its CPU limit.
              fix: Increase limits.cpu of the container, or remove it.
  - name: JobFailed
    interval: 1m
    input_series:
      - { series: 'kube_job_failed{namespace="shop",job_name="report-1",condition="true"}', values: '1x30' }
      - { series: 'kube_job_status_completion_time{namespace="shop",job_name="report-1"}', values: '0x30' }
      - { series: 'clusterd_leader{instance="s0"}', values: '1x30' }
    alert_rule_test:
      - eval_time: 5m
        alertname: JobFailed
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, job_name: report-1, condition: "true" }
            exp_annotations:
              summary: Run report-1 in shop failed.
              fix: Run "clusterd get jobs -n shop", and "clusterd why" for the job.
  - name: VolumeNearlyFull
    interval: 1m
    input_series:
      - { series: 'kubelet_volume_stats_available_bytes{namespace="shop",persistentvolumeclaim="data"}', values: '5x30' }
      - { series: 'kubelet_volume_stats_capacity_bytes{namespace="shop",persistentvolumeclaim="data"}', values: '100x30' }
      - { series: 'clusterd_leader{instance="s0"}', values: '1x30' }
    alert_rule_test:
      - eval_time: 15m
        alertname: VolumeNearlyFull
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, persistentvolumeclaim: data }
            exp_annotations:
              summary: Volume data in shop has only 5% of its space left.
              fix: Increase the size of the volume. Its pods keep running.
  - name: certificates
    interval: 1m
    input_series:
      - { series: 'clusterd_route_certificate_pending{route="stuck"}', values: '1x70' }
      - { series: 'clusterd_route_certificate_pending{route="renewed"}', values: '1x5 0x65' }
      - { series: 'clusterd_route_certificate_expiration_timestamp_seconds{route="old",issuer="secret"}', values: '86400x70' }
      - { series: 'clusterd_route_certificate_expiration_timestamp_seconds{route="new",issuer="secret"}', values: '8640000x70' }
    promql_expr_test:
      - expr: count by (alertname, route) (ALERTS{alertname=~"RouteCertificate.*",alertstate="firing"})
        eval_time: 65m
        exp_samples:
          - { labels: '{alertname="RouteCertificatePending",route="stuck"}', value: 1 }
          - { labels: '{alertname="RouteCertificateExpiring",route="old"}', value: 1 }
  - name: edge
    interval: 1m
    input_series:
      - { series: 'clusterd_edge_up{instance="w1"}', values: '1x20' }
      - { series: 'clusterd_edge_up{instance="w2"}', values: '0x20' }
      - { series: 'clusterd_edge_requests_total{namespace="shop",route="web",code="200"}', values: '0+90x20' }
      - { series: 'clusterd_edge_requests_total{namespace="shop",route="web",code="502"}', values: '0+10x20' }
      - { series: 'clusterd_edge_requests_total{namespace="shop",route="api",code="404"}', values: '0+99x20' }
      - { series: 'clusterd_edge_requests_total{namespace="shop",route="api",code="500"}', values: '0+1x20' }
      - { series: 'clusterd_edge_requests_total{namespace="staging",route="web",code="503"}', values: '0+1x20' }
      - { series: 'clusterd_edge_errors_total{namespace="staging",route="web",reason="paused"}', values: '0+1x20' }
    alert_rule_test:
      - eval_time: 15m
        alertname: EdgeDown
        exp_alerts:
          - exp_labels: { severity: critical, instance: w2 }
            exp_annotations:
              summary: Node w2 does not serve routes.
              fix: Run "clusterd why" for any route, or "clusterd logs node/w2".
      - eval_time: 15m
        alertname: RouteErrors
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, route: web }
            exp_annotations:
              summary: Route web in shop answers 10% of its requests with an error.
              fix: Run "clusterd logs route/web -n shop --tail 100".
  - name: DiskNearlyFull
    interval: 1m
    input_series:
      - { series: 'clusterd_disk_available_bytes{role="node",instance="w1"}', values: '12x30' }
      - { series: 'clusterd_disk_size_bytes{role="node",instance="w1"}', values: '100x30' }
      - { series: 'clusterd_disk_available_bytes{role="server",instance="s1"}', values: '16x30' }
      - { series: 'clusterd_disk_size_bytes{role="server",instance="s1"}', values: '100x30' }
    alert_rule_test:
      - eval_time: 15m
        alertname: DiskNearlyFull
        exp_alerts:
          - exp_labels: { severity: warning, role: node, instance: w1 }
            exp_annotations:
              summary: The disk of node w1 has only 12% of its space left.
              fix: Delete files that do not belong to clusterd, or volumes that nobody needs, or enlarge the disk.
  - name: DiskFull
    interval: 1m
    input_series:
      - { series: 'clusterd_disk_available_bytes{role="node",instance="w1"}', values: '12x30' }
      - { series: 'clusterd_disk_size_bytes{role="node",instance="w1"}', values: '100x30' }
      - { series: 'clusterd_disk_available_bytes{role="server",instance="s1"}', values: '2x30' }
      - { series: 'clusterd_disk_size_bytes{role="server",instance="s1"}', values: '100x30' }
    alert_rule_test:
      - eval_time: 5m
        alertname: DiskFull
        exp_alerts:
          - exp_labels: { severity: critical, role: server, instance: s1 }
            exp_annotations:
              summary: The disk of server s1 is full. Without space, a server stops and a node starts no pod.
              fix: Free space on the file system of the data directory now.
  - name: DiskOutOfInodes
    interval: 1m
    input_series:
      - { series: 'clusterd_disk_inodes_free{role="node",instance="w1"}', values: '5x30' }
      - { series: 'clusterd_disk_inodes{role="node",instance="w1"}', values: '100x30' }
      - { series: 'clusterd_disk_inodes_free{role="server",instance="s1"}', values: '50x30' }
      - { series: 'clusterd_disk_inodes{role="server",instance="s1"}', values: '100x30' }
    alert_rule_test:
      - eval_time: 15m
        alertname: DiskOutOfInodes
        exp_alerts:
          - exp_labels: { severity: warning, role: node, instance: w1 }
            exp_annotations:
              summary: The disk of node w1 has only 5% of its inodes left.
              fix: Find the directory with many files with "du --inodes -x /" on the machine, or enlarge the disk.
  - name: CertificateNotRenewed
    interval: 1m
    input_series:
      - { series: 'clusterd_certificate_expiration_timestamp_seconds{role="node",instance="w1"}', values: '86400x30' }
      - { series: 'clusterd_certificate_lifetime_seconds{role="node",instance="w1"}', values: '604800x30' }
      - { series: 'clusterd_certificate_expiration_timestamp_seconds{role="server",instance="s1"}', values: '140000x30' }
      - { series: 'clusterd_certificate_lifetime_seconds{role="server",instance="s1"}', values: '604800x30' }
    alert_rule_test:
      - eval_time: 15m
        alertname: CertificateNotRenewed
        exp_alerts:
          - exp_labels: { severity: warning, role: node, instance: w1 }
            exp_annotations:
              summary: The certificate of node w1 was not renewed, and expires soon.
              fix: Check the clock of the machine, and run "clusterd logs node/w1".
  - name: AuthorityExpiring
    interval: 1m
    input_series:
      - { series: 'clusterd_authority_expiration_timestamp_seconds{instance="s1"}', values: '15000000x30' }
      - { series: 'clusterd_authority_expiration_timestamp_seconds{instance="s2"}', values: '15000000x30' }
    alert_rule_test:
      - eval_time: 5m
        alertname: AuthorityExpiring
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: The certificate authority of the cluster expires within 180 days.
              fix: Run "clusterd keys rotate authorities", and give the new ca.crt to all clients.
  - name: SnapshotNotSaved
    interval: 1m
    input_series:
      - { series: 'clusterd_snapshot_success_due_timestamp_seconds{instance="s1",to="disk"}', values: '60x90' }
      - { series: 'clusterd_snapshot_success_due_timestamp_seconds{instance="s2",to="disk"}', values: '3600x90' }
    alert_rule_test:
      - eval_time: 70m
        alertname: SnapshotNotSaved
        exp_alerts:
          - exp_labels: { severity: warning, instance: s1, to: disk }
            exp_annotations:
              summary: Server s1 has stopped saving snapshots of the cluster.
              fix: Run "clusterd get servers -o wide".
  - name: SnapshotNotUploaded
    interval: 1m
    input_series:
      - { series: 'clusterd_snapshot_success_due_timestamp_seconds{instance="s1",to="repository"}', values: '0x90' }
      - { series: 'clusterd_snapshot_success_due_timestamp_seconds{instance="s2",to="repository"}', values: '900x90' }
    alert_rule_test:
      - eval_time: 70m # only the leader uploads
        alertname: SnapshotNotUploaded
      - eval_time: 80m
        alertname: SnapshotNotUploaded
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: The snapshots of the cluster no longer reach their repository.
              fix: Run "clusterd get servers -o wide". Check that the leader has the setting snapshot_to.
  - name: VolumeOutOfInodes
    interval: 1m
    input_series:
      - { series: 'kubelet_volume_stats_inodes_free{namespace="shop",persistentvolumeclaim="mail"}', values: '4x30' }
      - { series: 'kubelet_volume_stats_inodes{namespace="shop",persistentvolumeclaim="mail"}', values: '100x30' }
    alert_rule_test:
      - eval_time: 10m
        alertname: VolumeOutOfInodes
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, persistentvolumeclaim: mail }
            exp_annotations:
              summary: Volume mail in shop has only 4% of its inodes left.
              fix: Delete files in the volume, or increase its size, which adds inodes.
  - name: VolumeMoveMismatch
    interval: 1m
    input_series:
      - { series: 'clusterd_volume_move_step{namespace="shop",persistentvolumeclaim="db",step="mismatch"}', values: '1x5' }
      - { series: 'clusterd_volume_move_step{namespace="shop",persistentvolumeclaim="mail",step="copying"}', values: '1x5' }
    alert_rule_test:
      - eval_time: 2m
        alertname: VolumeMoveMismatch
        exp_alerts:
          - exp_labels: { severity: critical, namespace: shop, persistentvolumeclaim: db, step: mismatch }
            exp_annotations:
              summary: Volume db in shop may have wrong data since its move.
              fix: Follow the runbook "A move has a mismatch". The previous node has kept its file.
  - name: backups
    interval: 1m
    input_series:
      - { series: 'clusterd_volume_backup_due_timestamp_seconds{persistentvolumeclaim="late"}', values: '600x90' }
      - { series: 'clusterd_volume_backup_due_timestamp_seconds{persistentvolumeclaim="slow"}', values: '3000x90' }
      - { series: 'clusterd_volume_restore_test_failed{persistentvolumeclaim="late"}', values: '0x90' }
      - { series: 'clusterd_volume_restore_test_failed{persistentvolumeclaim="damaged"}', values: '1x90' }
    promql_expr_test:
      - expr: count by (alertname, persistentvolumeclaim) (ALERTS{alertname=~"Volume.*",alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - { labels: '{alertname="VolumeBackupOverdue",persistentvolumeclaim="late"}', value: 1 }
          - { labels: '{alertname="VolumeRestoreTestFailed",persistentvolumeclaim="damaged"}', value: 1 }
  - name: ScheduledJobNotSucceeding
    interval: 1m
    input_series:
      - { series: 'clusterd_cronjob_success_due_timestamp_seconds{namespace="shop",cronjob="backup"}', values: '600x90' }
      - { series: 'kube_cronjob_spec_suspend{namespace="shop",cronjob="backup"}', values: '0x90' }
      - { series: 'clusterd_cronjob_success_due_timestamp_seconds{namespace="shop",cronjob="suspended"}', values: '600x90' }
      - { series: 'kube_cronjob_spec_suspend{namespace="shop",cronjob="suspended"}', values: '1x90' }
      - { series: 'clusterd_cronjob_success_due_timestamp_seconds{namespace="shop",cronjob="slow"}', values: '3000x90' }
      - { series: 'kube_cronjob_spec_suspend{namespace="shop",cronjob="slow"}', values: '0x90' }
      - { series: 'clusterd_cronjob_success_due_timestamp_seconds{namespace="shop",cronjob="weekly"}', values: '600000x90' }
      - { series: 'kube_cronjob_spec_suspend{namespace="shop",cronjob="weekly"}', values: '0x90' }
    alert_rule_test:
      - eval_time: 80m
        alertname: ScheduledJobNotSucceeding
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, cronjob: backup }
            exp_annotations:
              summary: Job backup in shop has stopped succeeding. Its runs fail, hang or are skipped.
              fix: Run "clusterd why job/backup -n shop".
  - name: healthy
    interval: 1m
    input_series:
      - { series: 'clusterd_leader{instance="s1"}', values: '1x60' }
      - { series: 'up{job="clusterd",instance="s1"}', values: '1x60' }
      - { series: 'clusterd_store_in_use_bytes{instance="s1"}', values: '10x60' }
      - { series: 'clusterd_store_quota_bytes{instance="s1"}', values: '100x60' }
      - { series: 'kube_node_status_condition{node="w1",condition="Ready",status="true"}', values: '1x60' }
      - { series: 'clusterd_app_rollout_phase{namespace="shop",app="web",phase="complete"}', values: '1x60' }
      - { series: 'clusterd_app_rollout_rolled_back{namespace="shop",app="web"}', values: '0x60' }
      - { series: 'kube_deployment_spec_replicas{namespace="shop",deployment="web"}', values: '2x60' }
      - { series: 'kube_deployment_status_replicas_available{namespace="shop",deployment="web"}', values: '1x60' }
      - { series: 'kube_pod_status_phase{namespace="shop",pod="web-1",phase="Pending"}', values: '0x60' }
      - { series: 'kube_pod_container_status_restarts_total{namespace="shop",pod="web-1",container="main"}', values: '1x60' }
      - { series: 'container_oom_events_total{namespace="shop",pod="web-1",container="main"}', values: '3x60' }
      - { series: 'container_memory_working_set_bytes{namespace="shop",pod="web-1",container="main"}', values: '50x60' }
      - { series: 'container_spec_memory_limit_bytes{namespace="shop",pod="web-1",container="main"}', values: '100x60' }
      - { series: 'container_cpu_cfs_throttled_periods_total{namespace="shop",pod="web-1",container="main"}', values: '0+1x60' }
      - { series: 'container_cpu_cfs_periods_total{namespace="shop",pod="web-1",container="main"}', values: '0+100x60' }
      - { series: 'kube_job_failed{namespace="shop",job_name="report-1",condition="true"}', values: '0x60' }
      - { series: 'kubelet_volume_stats_available_bytes{namespace="shop",persistentvolumeclaim="data"}', values: '50x60' }
      - { series: 'kubelet_volume_stats_capacity_bytes{namespace="shop",persistentvolumeclaim="data"}', values: '100x60' }
    promql_expr_test:
      - { expr: 'ALERTS', eval_time: 50m, exp_samples: [] }
