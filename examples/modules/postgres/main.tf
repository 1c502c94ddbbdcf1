# The cluster generates the password. Plan and state do not contain it.
resource "clusterd_secret" "this" {
  namespace = var.namespace
  name      = var.name
  generate  = { password = { length = 32, version = var.password_version } }
}

locals {
  restore_test = {
    restore_test = "0 4 * * 0"
    check = {
      image     = var.image
      pull_auth = var.pull_auth
      memory    = var.memory
      command   = ["bash", "-c", file("${path.module}/check.sh"), "check", var.user, var.database]
    }
  }
}

# The app would create its volume by itself. Declared here, it is protected and deleted with
# the module.
resource "clusterd_volume" "this" {
  namespace           = var.namespace
  name                = "${var.name}-data-0"
  size                = var.storage
  deletion_protection = var.deletion_protection
  adopt               = var.adopt
  backup              = var.backup == null ? null : merge(local.restore_test, var.backup)
  from                = var.from
  # A copy is consistent without the checkpoint. With it, the database starts sooner.
  before_copy = ["bash", "-c", "PGPASSWORD=$POSTGRES_PASSWORD psql -h 127.0.0.1 -U \"$POSTGRES_USER\" -d postgres -c CHECKPOINT"]
}

resource "clusterd_app" "this" {
  namespace = var.namespace
  name      = var.name
  image     = var.image
  pull_auth = var.pull_auth
  access    = var.access
  stateful  = { on_isolation = var.on_isolation }
  replicas  = 1
  cpu       = var.cpu
  memory    = var.memory
  ports     = { postgres = 5432 }
  env       = { POSTGRES_DB = var.database, POSTGRES_USER = var.user, PGDATA = "/var/lib/postgresql/data/pgdata" }
  secrets   = { POSTGRES_PASSWORD = "${clusterd_secret.this.name}/password" }
  mounts    = { "/var/lib/postgresql/data" = { volume = "${var.name}-data", size = var.storage } }
  # The image sets the password only when it creates the data. start.sh also sets it for
  # existing data.
  command = ["bash", "-c", file("${path.module}/start.sh")]
  health = {
    exec         = ["pg_isready", "-h", "127.0.0.1", "-U", var.user]
    interval     = "2s"
    timeout      = "5s"
    grace_period = "60s"
  }
  stop                = { signal = "SIGINT", grace_period = "60s" } # fast shutdown: closes sessions and writes a checkpoint
  deletion_protection = var.deletion_protection
  depends_on          = [clusterd_volume.this] # destroyed after the app
}

resource "clusterd_service" "this" {
  namespace = var.namespace
  name      = var.name
  app       = clusterd_app.this.name
  ports     = { postgres = { port = 5432, target = "postgres" } }
}
