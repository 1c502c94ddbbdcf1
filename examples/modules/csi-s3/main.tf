# The driver is root on each node, and gets the credentials of all volumes. So it has its own namespace.
resource "clusterd_namespace" "this" {
  name        = var.namespace
  labels      = var.labels
  description = "CSI driver for volumes in S3."
  allow       = merge({ privileged = true, drivers = [var.name] }, var.allow)

  quota = var.quota
}

resource "clusterd_app" "this" {
  namespace = clusterd_namespace.this.name
  name      = var.name
  labels    = var.labels
  image     = var.image
  command   = ["/s3driver", "--endpoint=unix:///csi/csi.sock", "--nodeid=$(CLUSTERD_NODE_NAME)"]
  per_node  = true
  cpu       = var.cpu
  memory    = var.memory
  security  = merge({ privileged = true }, var.security)

  driver = {
    name   = var.name
    secret = var.secret
    # s3fs stores owners and modes. With default_permissions, the kernel checks them as on a disk.
    parameters = {
      mounter = "s3fs"
      bucket  = var.bucket
      options = "-o default_permissions -o stat_cache_expire=${var.cache_seconds}"
    }
  }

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
  secrets      = var.secrets
  configs      = var.configs
  files        = var.files
  mounts       = var.mounts
  identities   = var.identities
  pull         = var.pull
  sysctls      = var.sysctls
  ulimits      = var.ulimits
  timeouts     = var.timeouts
  args         = var.args
  pull_secret  = var.pull_secret
  access       = var.access
  host_network = var.host_network
  wait         = var.wait
}
