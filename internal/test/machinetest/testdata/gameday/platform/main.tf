# The platform team's state: namespaces, backups, and the apps with data.
terraform {
  required_providers {
    clusterd = { source = "clusterd/clusterd" }
  }
}

variable "driver" {}     # host:port of the test
variable "repository" {} # on S3
variable "s3_secret" { type = map(string) }
variable "ledger_release" { default = 1 }
variable "single_release" { default = 1 }
variable "notes_node" { default = "w1" }
variable "notes_size" { default = 32 }

locals {
  # Appends the query to a file, and answers "ok" only after fsync.
  put = <<-SH
    #!/bin/sh
    printf '\n%s\n' "$QUERY_STRING" >>/data/log && sync /data/log /data && exec printf 'Content-Type: text/plain\r\n\r\nok'
    printf 'Status: 500 Failed\r\n\r\nfailed'
  SH
  files = {
    "/www/healthz"         = { content = "ok" }
    "/www/cgi-bin/put"     = { mode = "0755", content = local.put }
    "/www/cgi-bin/all"     = { mode = "0755", content = "#!/bin/sh\nprintf 'Content-Type: text/plain\\r\\n\\r\\n'; cat /data/log && echo end" }
    "/www/cgi-bin/metrics" = { mode = "0755", content = "#!/bin/sh\nprintf 'Content-Type: text/plain\\r\\n\\r\\n'; wget -qO- http://${var.driver}/gauge" }
  }
  httpd = ["busybox", "httpd", "-f", "-p", "8080", "-h", "/www"]
}

resource "clusterd_namespace" "platform" {
  name = "platform"
}

resource "clusterd_secret" "backup" {
  namespace = clusterd_namespace.platform.name
  name      = "backup"
  data_wo   = var.s3_secret
}

resource "clusterd_namespace" "team" {
  for_each = toset(["data", "shop"])
  name     = each.key
  quota    = { cpu = "1", memory = "4Gi", replicas = 40, storage = "2Gi" }
  allow    = { hosts = ["*.${each.key}.test"] }
  backup   = { to = var.repository, secret = { namespace = clusterd_secret.backup.namespace, name = clusterd_secret.backup.name }, schedule = "*/4 * * * *" }
}

# Its volume follows drains.
resource "clusterd_app" "ledger" {
  namespace = clusterd_namespace.team["data"].name
  name      = "ledger"
  image     = "nginx:1.0"
  cpu       = "10m"
  stateful  = {}
  labels    = { metrics_path = "cgi-bin/metrics" }
  command   = local.httpd
  files     = local.files
  env       = { RELEASE = var.ledger_release }
  ports     = { metrics = 8080 }
  health    = { http = "/healthz" }
  stop      = { grace_period = "2s" }
  mounts    = { "/data" = { volume = "ledger", size = "32Mi" } }
  access    = { from = ["outside", "tick", "shop/api"] }
}

# Terraform moves this volume, and makes it grow.
resource "clusterd_volume" "notes" {
  namespace           = clusterd_namespace.team["data"].name
  name                = "notes"
  size                = "${var.notes_size}Mi"
  node                = var.notes_node
  deletion_protection = false
}

resource "clusterd_app" "notes" {
  namespace = clusterd_namespace.team["data"].name
  name      = "notes"
  image     = "nginx:1.0"
  cpu       = "10m"
  command   = local.httpd
  files     = local.files
  ports     = { http = 8080 }
  health    = { http = "/healthz" }
  stop      = { grace_period = "2s" }
  mounts    = { "/data" = { volume = clusterd_volume.notes.name } }
}

resource "clusterd_service" "this" {
  for_each  = { ledger = clusterd_app.ledger.name, notes = clusterd_app.notes.name }
  namespace = clusterd_namespace.team["data"].name
  name      = each.key
  app       = each.value
  ports     = { http = { port = 80, target = 8080 } }
}

resource "clusterd_route" "this" {
  for_each  = clusterd_service.this
  namespace = each.value.namespace
  name      = each.key
  hosts     = ["${each.key}.data.test"]
  service   = each.value.name
}

# It can run on any node, and must never run twice.
resource "clusterd_app" "single" {
  namespace = clusterd_namespace.team["data"].name
  name      = "single"
  image     = "nginx:1.0"
  cpu       = "10m"
  stateful  = {}
  env       = { RELEASE = var.single_release }
  stop      = { grace_period = "1s" }
  command   = ["sh", "-c", "while :; do timeout 2 wget -qO- http://${var.driver}/beat/$CLUSTERD_EPOCH; sleep 1; done"]
}

resource "clusterd_app" "worker" {
  namespace = clusterd_namespace.team["data"].name
  name      = "worker"
  image     = "nginx:1.0"
  cpu       = "10m"
  scale     = { min = 0, max = 3, idle = "1m", down_window = "30s", metric = { app = clusterd_app.ledger.name, name = "queue_length", per_pod = 100 } }
}

resource "clusterd_job" "tick" {
  namespace = clusterd_namespace.team["data"].name
  name      = "tick"
  image     = "nginx:1.0"
  cpu       = "10m"
  schedule  = "* * * * *"
  command   = ["timeout", "20", "bash", "-c", ": </dev/tcp/${clusterd_service.this["ledger"].name}/80 && wget -qO- http://${var.driver}/tick"]
}

# No fault but a power cut may restart its containers.
resource "clusterd_app" "steady" {
  namespace = clusterd_namespace.team["data"].name
  name      = "steady"
  image     = "nginx:1.0"
  cpu       = "10m"
  per_node  = true
}
