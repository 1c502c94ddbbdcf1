terraform {
  required_version = ">= 1.11"
  required_providers {
    clusterd = { source = "clusterd/clusterd" }
  }
}

locals {
  image   = "files"
  labels  = { product = "files" }
  env     = { HOST = var.host, PGHOST = module.db.host, PGUSER = module.db.user, PGDATABASE = module.db.database }
  secrets = { PGPASSWORD = module.db.password, SECRET_KEY = clusterd_secret.django.refs["key"] }
  mounts  = { "/uploads" = { volume = clusterd_volume.uploads.name } }
  backup  = { to = var.backup_to, secret = { name = clusterd_secret.backup.name } }
}

resource "clusterd_secret" "django" {
  name     = "django"
  generate = { key = { length = 50 } }
}

resource "clusterd_secret" "backup" {
  name    = "backup"
  data_wo = var.backup_keys
}

module "db" {
  source  = "../modules/postgres"
  name    = "db"
  storage = "4Gi"
  backup  = local.backup
}

resource "clusterd_volume" "uploads" {
  name    = "uploads"
  size    = "1Gi"
  writers = "node" # the web app, its next release and the worker
  backup  = local.backup
}

# It runs again with each new image. If it fails, the apps keep the previous one.
resource "clusterd_job" "migrate" {
  name    = "migrate"
  labels  = local.labels
  image   = local.image
  command = ["python3", "manage.py", "migrate"]
  env     = local.env
  secrets = local.secrets
}

resource "clusterd_app" "web" {
  name    = "web"
  labels  = local.labels
  image   = local.image
  env     = local.env
  secrets = local.secrets
  mounts  = local.mounts
  ports   = { http = 8000 }
  health  = { http = "/up", headers = { Host = var.host } } # Django refuses other hosts

  # Two releases may use the uploads at the same time, so the new pod starts before the old one stops.
  update = { surge = 1 }

  depends_on = [clusterd_job.migrate]
}

resource "clusterd_service" "web" {
  name  = "web"
  app   = clusterd_app.web.name
  ports = { http = { port = 80 } }
}

resource "clusterd_route" "web" {
  name    = "web"
  hosts   = [var.host]
  service = clusterd_service.web.name
}

resource "clusterd_app" "worker" {
  name    = "worker"
  labels  = local.labels
  image   = local.image
  command = ["python3", "manage.py", "work"]
  env     = local.env
  secrets = local.secrets
  mounts  = local.mounts

  update       = { surge = 1 }
  init_process = true # as PID 1, Python would ignore the signal to stop

  depends_on = [clusterd_job.migrate]
}

resource "clusterd_job" "clear_sessions" {
  name     = "clear-sessions"
  labels   = local.labels
  image    = local.image
  schedule = "15 3 * * *"
  command  = ["python3", "manage.py", "clearsessions"]
  env      = local.env
  secrets  = local.secrets

  depends_on = [clusterd_job.migrate]
}

# Whoever may write this secret can silence the alerts, so it is not in the namespace of the app.
resource "clusterd_namespace" "hooks" {
  name = "hooks"
}

resource "clusterd_secret" "chat" {
  namespace = clusterd_namespace.hooks.name
  name      = "chat"
  data_wo   = { url = var.webhook }
}

resource "clusterd_notification" "ops" {
  name = "ops"
  url  = { secret = { namespace = clusterd_secret.chat.namespace, name = clusterd_secret.chat.name } }
}
