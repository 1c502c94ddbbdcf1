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
  - name: AppNotAvailable
    interval: 1m
    input_series:
      - { series: 'kube_deployment_spec_replicas{namespace="shop",deployment="web"}', values: '2x30' }
      - { series: 'kube_deployment_status_replicas_available{namespace="shop",deployment="web"}', values: '0x30' }
      - { series: 'clusterd_leader{instance="s0"}', values: '1x30' }
    alert_rule_test:
      - eval_time: 5m
        alertname: AppNotAvailable
        exp_alerts:
          - exp_labels: { severity: critical, namespace: shop, deployment: web }
            exp_annotations:
              summary: App web in shop has no ready pod.
              fix: Run "clusterd why app/web -n shop".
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
    alert_rule_test:
      - eval_time: 15m
        alertname: EdgeDown
        exp_alerts:
          - exp_labels: { severity: critical, instance: w2 }
            exp_annotations:
              summary: Node w2 does not serve routes.
              fix: Run "clusterd why" for any route, or "journalctl -u nodeagent" on the node.
      - eval_time: 15m
        alertname: RouteErrors
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, route: web }
            exp_annotations:
              summary: Route web in shop answers 10% of its requests with an error.
              fix: Run "clusterd logs route/web -n shop --tail 100".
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
