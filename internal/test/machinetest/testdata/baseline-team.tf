# What a team has declared with the baseline build. TestUpgradeBuilds applies it with both builds, so never edit it.
variable "backups" {}
variable "image" { default = "nginx:1.0" }
variable "restore" { default = false }

resource "clusterd_namespace" "shop" {
  name  = "shop"
  quota = { cpu = "16", memory = "32Gi", replicas = 200, storage = "500Gi" }
  allow = { hosts = ["shop.test"], host_paths = [var.backups] }
}

resource "clusterd_role" "on_call" {
  name  = "on-call"
  rules = { look = { namespaces = ["shop"], kinds = ["apps", "pods"], verbs = ["read"] } }
}

resource "clusterd_token" "ci" {
  name      = "ci"
  roles     = ["${clusterd_namespace.shop.name}/deployer", clusterd_role.on_call.name]
  secret_wo = join("", [for _ in range(48) : "a"])
}

resource "clusterd_config" "api" {
  namespace = clusterd_namespace.shop.name
  name      = "api"
  data      = { log_level = "info", "web.conf" = "listen 8080\n" }
}

resource "clusterd_secret" "db" {
  namespace = clusterd_namespace.shop.name
  name      = "db"
  data_wo   = { url = "postgres://shop@db/shop" }
  generate  = { password = { length = 40 } }
}

resource "clusterd_app" "api" {
  namespace = clusterd_namespace.shop.name
  name      = "api"
  image     = var.image
  cpu       = "10m"
  ports     = { http = 80 }
  health    = { http = "/" }
  configs   = { LOG_LEVEL = clusterd_config.api.refs["log_level"] }
  secrets   = { DATABASE_URL = clusterd_secret.db.refs["url"] }
  files = {
    "/etc/web.conf" = { config = clusterd_config.api.refs["web.conf"] }
    "/run/password" = { secret = clusterd_secret.db.refs["password"] }
  }
}

resource "clusterd_service" "api" {
  namespace = clusterd_namespace.shop.name
  name      = "api"
  app       = clusterd_app.api.name
  ports     = { http = { port = 80 } }
}

resource "clusterd_app" "db" {
  name     = "db"
  image    = "nginx:1.0"
  cpu      = "10m"
  stateful = {}
  mounts   = { "/data" = { volume = "db", size = "16Mi" } }
}

resource "clusterd_job" "migrate" {
  name     = "migrate"
  image    = "nginx:1.0"
  cpu      = "10m"
  command  = ["true"]
  retries  = 0
  triggers = { schema = "1" }
}

resource "clusterd_job" "report" {
  name      = "report"
  image     = "nginx:1.0"
  command   = ["true"]
  schedule  = "15 2 1 7 *"
  time_zone = "Europe/Berlin"
}

resource "clusterd_secret" "users" {
  namespace = clusterd_namespace.shop.name
  name      = "users"
  data_wo   = { ann = "$2b$04$cZY8XTMngDyrRPT1X19NLenc6xaCvLhRRZxyWXZ6sFczVYZqy5WRG" } # pw
}

resource "clusterd_route" "api" {
  namespace = clusterd_namespace.shop.name
  name      = "api"
  hosts     = ["shop.test"]
  service   = clusterd_service.api.name
  defaults  = { auth = { basic_secret = clusterd_secret.users.name } }
}

resource "clusterd_node_pool" "batch" {
  name      = "batch"
  max_nodes = 20
}

resource "clusterd_secret" "backup" {
  namespace = clusterd_namespace.shop.name
  name      = "backup"
  data_wo   = { RESTIC_PASSWORD = "a-test-password" }
}

resource "clusterd_volume" "orders" {
  namespace = clusterd_namespace.shop.name
  name      = "orders"
  size      = "16Mi"
  backup    = { to = var.backups, secret = { name = clusterd_secret.backup.name }, schedule = "0 0 1 7 *" }
}

resource "clusterd_app" "orders" {
  namespace = clusterd_namespace.shop.name
  name      = "orders"
  image     = "nginx:1.0"
  cpu       = "10m"
  init      = [{ name = "check", image = "nginx:1.0", cpu = "10m", command = ["true"] }]
  mounts = {
    "/data"  = { volume = clusterd_volume.orders.name }
    "/cache" = { scratch = "8Mi", in_memory = true }
  }
}

resource "clusterd_volume" "copy" {
  count     = var.restore ? 1 : 0
  namespace = clusterd_namespace.shop.name
  name      = "copy"
  size      = "16Mi"
  from      = { backup_of = clusterd_volume.orders.name }
}

resource "clusterd_app" "copy" {
  count     = var.restore ? 1 : 0
  namespace = clusterd_namespace.shop.name
  name      = "copy"
  image     = "nginx:1.0"
  cpu       = "10m"
  mounts    = { "/data" = { volume = clusterd_volume.copy[0].name } }
}
