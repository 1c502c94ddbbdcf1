resource "clusterd_app" "this" {
  namespace   = var.namespace
  name        = var.name
  labels      = var.labels
  image       = var.image
  command     = var.command
  args        = var.args
  replicas    = var.scale == null ? var.replicas : null
  scale       = one([for scale in [var.scale] : merge({ min = 1, cpu_percent = can(scale.metric.name) ? null : 70 }, scale) if scale != null])
  cpu         = var.cpu
  memory      = var.memory
  env         = var.env
  secrets     = var.secrets
  configs     = var.configs
  files       = var.files
  mounts      = var.mounts
  pull_secret = var.pull_secret
  access      = var.access
  identities  = var.identities
  stop        = merge({ grace_period = var.finish_within }, var.stop)
  update      = merge({ strategy = var.overlap ? "rolling" : "recreate" }, var.update)

  ignore_image_changes = var.ignore_image_changes

  placement           = var.placement
  init                = var.init
  sidecars            = var.sidecars
  ports               = var.ports
  health              = var.health
  restart             = var.restart
  limits              = var.limits
  pull                = var.pull
  hostname            = var.hostname
  working_dir         = var.working_dir
  init_process        = var.init_process
  devices             = var.devices
  sysctls             = var.sysctls
  ulimits             = var.ulimits
  host_network        = var.host_network
  host_users          = var.host_users
  deletion_protection = var.deletion_protection
  adopt               = var.adopt
  timeouts            = var.timeouts
  wait                = var.wait
  on_create_failure   = var.on_create_failure
  stateful            = var.stateful
  security            = var.security
}
