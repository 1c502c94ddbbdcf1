# Only servers have an audit log, and a pod does not start without its host directory. So it has a collector of its own.

locals {
  audit_config = merge(local.config, {
    receivers = { filelog = merge(local.retry, {
      include       = ["/var/log/audit/*.log"] # also the rotated files, and those with the excess of a caller
      start_at      = "beginning"
      poll_interval = "1s"
      storage       = "file_storage"
      resource      = { "service.name" = "clusterd-audit", "k8s.node.name" = "$${env:CLUSTERD_NODE_NAME}" }
      operators = concat(
        [{
          type      = "json_parser"
          timestamp = { parse_from = "attributes.at", layout_type = "gotime", layout = "2006-01-02T15:04:05.999999999Z07:00" }
        }],
        [
          for to, from in { message = "body", hostname = "resource[\"k8s.node.name\"]", appname = local.fields.app } :
          { type = "copy", from = from, to = "attributes.${to}" } if local.syslog != null
        ],
      )
    }) }
  })
}

resource "clusterd_app" "audit" {
  count = var.audit_nodes == null ? 0 : 1

  namespace = clusterd_namespace.this.name
  name      = "${var.name}-audit"
  labels    = var.labels
  image     = var.image
  per_node  = true
  placement = merge(var.placement, { require = var.audit_nodes })
  cpu       = var.cpu
  memory    = var.memory
  secrets   = local.secrets
  security  = local.security
  files     = merge(var.files, { (local.config_file) = { content = yamlencode(local.audit_config) } })
  mounts = merge({ for path, mount in merge({}, var.mounts) : path => mount if path != "/var/log/pods" }, {
    "/var/log/audit"   = { host = var.audit_directory, read_only = true }
    "/var/lib/otelcol" = { scratch = "192Mi" }
  })
  args = local.args
  stop = local.stop

  ports       = local.ports
  update      = var.update
  init        = var.init
  sidecars    = var.sidecars
  health      = var.health
  restart     = var.restart
  limits      = var.limits
  env         = var.env
  configs     = var.configs
  identities  = var.identities
  pull        = var.pull
  sysctls     = var.sysctls
  ulimits     = var.ulimits
  timeouts    = var.timeouts
  pull_secret = var.pull_secret
  access      = var.access
  wait        = var.wait
}
