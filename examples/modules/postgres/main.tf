# The cluster generates the passwords. Plan and state do not contain them.
resource "clusterd_secret" "this" {
  namespace = var.namespace
  name      = var.name
  labels    = var.labels
  adopt     = var.adopt
  generate  = { password = { length = 32, version = var.password_version } }
}

# It is a secret of its own, because an app may mount all of the other.
resource "clusterd_secret" "admin" {
  namespace = var.namespace
  name      = "${var.name}-admin"
  labels    = var.labels
  adopt     = var.adopt
  generate  = { password = { length = 32, version = var.password_version } }
}

locals {
  # The cluster would replace $(NAME) in an argument by a variable, such as a password. $$(NAME) is that text itself.
  parameters = [
    for name, value in var.parameters :
    replace("--${lower(name)}=${value}", "/\\$\\([A-Za-z_.-][A-Za-z0-9_.-]*\\)/", "$$$0") if value != null
  ]

  restore_test = {
    restore_test = "0 4 * * 0"
    check = {
      image       = var.image
      pull_secret = var.pull_secret
      memory      = var.memory
      command     = ["bash", "-c", file("${path.module}/check.sh"), "check", "admin", var.database]
    }
  }

  # The script also runs without SQL, because no copy may have the passwords of the original.
  columns = can(var.share.all_data) ? "null" : jsonencode(try(var.share.columns, {}))
  share = var.share == null ? null : {
    with = var.share.with
    anonymize = {
      image       = var.image
      pull_secret = var.pull_secret
      memory      = var.memory
      deadline    = try(var.share.deadline, null)
      command = concat(
        ["bash", "-c", file("${path.module}/anonymize.sh"), "anonymize", var.database, try(var.share.anonymize, "SELECT 1"), local.columns],
        compact([for name, value in var.parameters : value if lower(name) == "shared_preload_libraries"]),
      )
    }
  }
}

# The app would create its volume by itself. Declared here, it is protected and deleted with
# the module.
resource "clusterd_volume" "this" {
  namespace           = var.namespace
  name                = "${var.name}-data-0"
  labels              = var.labels
  size                = var.storage
  deletion_protection = var.deletion_protection
  adopt               = var.adopt
  backup              = var.backup == null ? null : merge(local.restore_test, var.backup)
  from                = var.from
  share               = local.share
  # A copy is consistent without the checkpoint. With it, the database starts sooner.
  before_copy = ["bash", "-c", "PGPASSWORD=$ADMIN_PASSWORD psql -h 127.0.0.1 -U admin -d postgres -c CHECKPOINT"]

  driver = var.driver
  node   = var.node
}

resource "clusterd_app" "this" {
  namespace   = var.namespace
  name        = var.name
  labels      = var.labels
  adopt       = var.adopt
  image       = var.image
  pull_secret = var.pull_secret
  access      = var.access
  stateful    = { on_isolation = var.on_isolation }
  replicas    = 1
  cpu         = var.cpu
  memory      = var.memory
  ports       = merge({ postgres = 5432 }, var.ports)
  env         = merge({ POSTGRES_DB = var.database, POSTGRES_USER = var.user, PGDATA = "/var/lib/postgresql/data/pgdata" }, var.env)
  secrets     = merge({ POSTGRES_PASSWORD = clusterd_secret.this.refs["password"], ADMIN_PASSWORD = clusterd_secret.admin.refs["password"] }, var.secrets)
  mounts      = merge({ "/var/lib/postgresql/data" = { volume = "${var.name}-data", size = var.storage } }, var.mounts)
  command     = concat(["bash", "-c", file("${path.module}/start.sh"), "start"], local.parameters)
  # The image runs these scripts when it creates the data. What the later ones create must belong to the owner.
  files = merge({
    "/docker-entrypoint-initdb.d/00000000-owner.sql" = { content = "CREATE USER \"${var.user}\" SUPERUSER; ALTER USER admin SET role = \"${var.user}\";\n" }
  }, var.files)
  health = merge({
    exec         = ["pg_isready", "-h", "127.0.0.1", "-U", var.user]
    interval     = "2s"
    timeout      = "5s"
    grace_period = "60s"
  }, var.health)
  stop                = merge({ signal = "SIGINT", grace_period = "60s" }, var.stop) # fast shutdown: closes sessions and writes a checkpoint
  deletion_protection = var.deletion_protection

  # A pause would leave the database down for a typo in a parameter. A rollback is safe, because PostgreSQL refuses the
  # data of another major version before it touches it.
  update = merge({ on_failure = "rollback" }, var.update)

  placement  = var.placement
  init       = var.init
  sidecars   = var.sidecars
  restart    = var.restart
  limits     = var.limits
  configs    = var.configs
  identities = var.identities
  pull       = var.pull
  sysctls    = var.sysctls
  ulimits    = var.ulimits
  timeouts   = var.timeouts
  security   = var.security

  depends_on = [clusterd_volume.this] # destroyed after the app
}

locals {
  service_keys = ["ports", "aliases", "affinity", "ip", "ipv6", "external", "external_ip", "external_ipv6", "keep_client_address"]
  service      = merge({ for key in local.service_keys : key => null }, var.service)
}

resource "clusterd_service" "this" {
  namespace = var.namespace
  name      = var.name
  labels    = var.labels
  adopt     = var.adopt
  app       = clusterd_app.this.name
  ports     = merge({ postgres = { port = 5432, target = "postgres" } }, local.service.ports)

  aliases             = local.service.aliases
  affinity            = local.service.affinity
  ip                  = local.service.ip
  ipv6                = local.service.ipv6
  external            = local.service.external
  external_ip         = local.service.external_ip
  external_ipv6       = local.service.external_ipv6
  keep_client_address = local.service.keep_client_address
}
