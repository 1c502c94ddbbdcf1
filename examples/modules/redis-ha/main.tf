# The cluster generates the passwords. Plan and state do not contain them. The members have their own, so that they
# still reach each other while the password of the apps is rotated.
resource "clusterd_secret" "this" {
  namespace = var.namespace
  name      = var.name
  labels    = var.labels
  adopt     = var.adopt
  generate = {
    password = { length = 32, version = var.password_version }
    member   = { length = 32 }
  }
}

# The app would create its volumes by itself. Declared here, they are protected and deleted with the module.
resource "clusterd_volume" "this" {
  count               = 3
  namespace           = var.namespace
  name                = "${var.name}-data-${count.index}"
  labels              = var.labels
  size                = var.storage
  deletion_protection = var.deletion_protection
  adopt               = var.adopt

  driver = var.driver

  backup = var.backup
}

locals {
  files    = { for f in fileset(path.module, "scripts/*.sh") : "/${f}" => { content = file("${path.module}/${f}") } }
  mounts   = { "/data" = { volume = "${var.name}-data", size = var.storage } }
  secrets  = { REDISCLI_AUTH = clusterd_secret.this.refs["member"] }
  security = { user = "999:999" }

  # A fork can need as much memory as the data, and so can a stalled replica.
  # A primary that is cut off from its replicas refuses writes.
  parameters = merge({
    maxmemory                  = floor(provider::clusterd::bytes(var.memory) / 2)
    client-output-buffer-limit = "replica ${floor(provider::clusterd::bytes(var.memory) / 4)} 0 0"
    min-replicas-to-write      = 1
    min-replicas-max-lag       = 5
    repl-diskless-sync-delay   = 0
    save                       = "\"\""
  }, var.parameters)

  # Clients reach only Redis. The pods of one app always reach each other, and so Sentinel.
  clients = try(var.access.from, null) == null ? ["${clusterd_secret.this.namespace}/*"] : tolist(var.access.from)
  from    = [for client in local.clients : endswith(client, ":6379") ? client : format(strcontains(client, ":") ? "[%s]:6379" : "%s:6379", client)]
}

resource "clusterd_app" "this" {
  namespace   = var.namespace
  name        = var.name
  labels      = var.labels
  adopt       = var.adopt
  image       = var.image
  pull_secret = var.pull_secret
  access      = merge(var.access, { from = local.from })
  stateful    = {}
  replicas    = 3
  placement   = merge({ one_per = "node" }, var.placement)
  cpu         = var.cpu
  memory      = var.memory
  ports       = merge({ redis = 6379 }, var.ports)
  command     = ["bash", "/scripts/redis.sh"]
  env         = merge({ PARAMETERS = join("\n", [for name, value in local.parameters : "${name} ${value}"]) }, var.env)
  secrets     = merge(local.secrets, { PASSWORD = clusterd_secret.this.refs["password"] }, var.secrets)
  files       = merge(local.files, var.files)
  mounts      = merge(local.mounts, var.mounts)
  security    = local.security

  # A sidecar stops after Redis, so it can still hand the role over.
  sidecars = merge({
    sentinel = {
      image    = var.image
      command  = ["bash", "/scripts/sentinel.sh"]
      cpu      = "50m"
      memory   = "64Mi"
      secrets  = local.secrets
      files    = local.files
      mounts   = local.mounts
      security = local.security
    }
  }, var.sidecars)

  health = merge({
    exec    = ["bash", "/scripts/ready.sh"]
    timeout = "5s"
    primary = { exec = ["bash", "/scripts/primary.sh"] }
  }, var.health)

  stop                = merge({ pre_stop = ["bash", "/scripts/handover.sh"], grace_period = "60s" }, var.stop)
  deletion_protection = var.deletion_protection

  update     = var.update
  init       = var.init
  restart    = var.restart
  limits     = var.limits
  configs    = var.configs
  identities = var.identities
  pull       = var.pull
  sysctls    = var.sysctls
  ulimits    = var.ulimits
  timeouts   = var.timeouts

  depends_on = [clusterd_volume.this] # destroyed after the app
}

locals {
  service_keys = ["ports", "aliases", "affinity", "ip", "ipv6", "external", "external_ip", "external_ipv6", "keep_client_address"]
  service      = merge({ for key in local.service_keys : key => null }, var.service)
  read_service = merge({ for key in local.service_keys : key => null }, var.read_service)
  services     = { primary = local.service, standby = local.read_service }
}

resource "clusterd_service" "this" {
  for_each  = { primary = var.name, standby = "${var.name}-read" }
  namespace = var.namespace
  name      = each.value
  labels    = var.labels
  adopt     = var.adopt
  app       = clusterd_app.this.name
  pods      = each.key
  ports     = merge({ redis = { port = 6379 } }, local.services[each.key].ports)

  aliases             = local.services[each.key].aliases
  affinity            = local.services[each.key].affinity
  ip                  = local.services[each.key].ip
  ipv6                = local.services[each.key].ipv6
  external            = local.services[each.key].external
  external_ip         = local.services[each.key].external_ip
  external_ipv6       = local.services[each.key].external_ipv6
  keep_client_address = local.services[each.key].keep_client_address
}
