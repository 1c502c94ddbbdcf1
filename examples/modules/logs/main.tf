locals {
  to        = merge({ loki = null, otlp = null, elasticsearch = null, syslog = null }, var.to)
  directory = "/var/lib/clusterd/agent/logs"
  headers   = var.authorization == null ? {} : { headers = { Authorization = "$${env:AUTHORIZATION}" } }
  syslog    = local.to.syslog == null ? null : regex("^(?P<network>tcp|udp)://(?P<host>[^:/]+):(?P<port>[0-9]+)$", local.to.syslog)

  exporters = merge(
    local.to.loki == null ? {} : { otlphttp = merge({ endpoint = "${trimsuffix(local.to.loki, "/")}/otlp" }, local.headers) },
    local.to.otlp == null ? {} : { otlphttp = merge({ endpoint = local.to.otlp }, local.headers) },
    local.to.elasticsearch == null ? {} : { elasticsearch = merge({ endpoints = [local.to.elasticsearch] }, local.headers) },
    local.syslog == null ? {} : { syslog = {
      endpoint = local.syslog.host
      port     = tonumber(local.syslog.port)
      network  = local.syslog.network
      tls      = { insecure = true }
    } },
  )

  config = {
    extensions = { file_storage = { directory = "/var/lib/otelcol" } }
    receivers = { filelog = {
      include           = ["/var/log/pods/*_*_*/*/*.log"]
      exclude           = ["/var/log/pods/${var.namespace}_${var.name}-*/*/*.log"] # its own errors would multiply
      start_at          = "beginning"
      include_file_path = true
      storage           = "file_storage"
      retry_on_failure  = { enabled = true }
      resource          = { "k8s.node.name" = "$${env:CLUSTERD_NODE_NAME}" }
      operators = concat([{ type = "container" }], local.syslog == null ? [] : [
        { type = "copy", from = "body", to = "attributes.message" },
        { type = "copy", from = "resource[\"k8s.pod.name\"]", to = "attributes.hostname" },
        { type = "copy", from = "resource[\"k8s.container.name\"]", to = "attributes.appname" },
      ])
    } }
    exporters = local.exporters
    service = {
      extensions = ["file_storage"]
      pipelines  = { logs = { receivers = ["filelog"], exporters = keys(local.exporters) } }
    }
  }
}

# Pods of other namespaces must not read the logs, so the collector has its own.
resource "clusterd_namespace" "this" {
  name        = var.namespace
  labels      = var.labels
  description = "Collects the logs of all containers."
  allow       = merge({ host_paths = [local.directory] }, var.allow)

  quota = var.quota
}

resource "clusterd_app" "this" {
  namespace = clusterd_namespace.this.name
  name      = var.name
  labels    = var.labels
  image     = var.image
  per_node  = true
  cpu       = var.cpu
  memory    = var.memory
  secrets   = merge(var.authorization == null ? {} : { AUTHORIZATION = var.authorization }, var.secrets)
  security  = merge({ user = "0", read_only_root = true }, var.security)
  files     = merge({ "/etc/otelcol-contrib/config.yaml" = { content = yamlencode(local.config) } }, var.files)
  mounts = merge({
    "/var/log/pods"    = { host = local.directory, read_only = true }
    "/var/lib/otelcol" = { scratch = "64Mi" }
  }, var.mounts)

  placement    = var.placement
  update       = var.update
  init         = var.init
  sidecars     = var.sidecars
  ports        = var.ports
  health       = var.health
  stop         = var.stop
  restart      = var.restart
  limits       = var.limits
  env          = var.env
  configs      = var.configs
  identities   = var.identities
  pull         = var.pull
  sysctls      = var.sysctls
  ulimits      = var.ulimits
  timeouts     = var.timeouts
  args         = var.args
  pull_auth    = var.pull_auth
  access       = var.access
  host_network = var.host_network
  wait         = var.wait
}
