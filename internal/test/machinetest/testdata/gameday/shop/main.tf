# A product team's state: stateless apps, which need no particular node.
terraform {
  required_providers {
    clusterd = { source = "clusterd/clusterd" }
  }
}

provider "clusterd" { namespace = "shop" }

variable "release" { default = 1 }
variable "defect" { default = "" } # "crash" or "500"
variable "config" { default = 1 }
variable "secret" { default = 1 }
variable "replicas" { default = 3 }

resource "clusterd_secret" "key" {
  name     = "key"
  generate = { key = { version = var.secret } }
}

resource "clusterd_config" "web" {
  name = "web"
  data = { conf = <<-CONF
    events {}
    http {
      access_log off;
      ${var.defect == "crash" ? "no_such_directive;" : ""}
      server {
        listen 80;
        location = /healthz { return 200; }
        location = /api { proxy_pass http://${clusterd_service.api.name}/healthz; proxy_connect_timeout 2s; }
        location / { return ${var.defect == "500" ? 500 : 200} "release ${var.release} config ${var.config}"; }
      }
    }
    CONF
  }
}

resource "clusterd_app" "web" {
  name     = "web"
  image    = "nginx:${var.release % 2 + 1}.0"
  replicas = var.replicas
  cpu      = "10m"
  command  = ["nginx", "-c", "/app.conf", "-g", "daemon off;"]
  files    = { "/app.conf" = { config = clusterd_config.web.refs["conf"] } }
  secrets  = { KEY = clusterd_secret.key.refs["key"] }
  ports    = { http = 80 }
  health   = { http = "/healthz" }
  access   = { to = ["api"] }
}

resource "clusterd_app" "api" {
  name    = "api"
  image   = "nginx:1.0"
  cpu     = "20m"
  scale   = { min = 2, max = 3, cpu_percent = 70, down_window = "1m" }
  secrets = { KEY = "${clusterd_secret.key.name}/key" }
  ports   = { http = 80 }
  health  = { http = "/healthz" }
  access  = { from = ["web"] }
}

resource "clusterd_service" "api" {
  name  = "api"
  app   = clusterd_app.api.name
  ports = { http = { port = 80 } }
}

resource "clusterd_app" "sleepy" {
  name   = "sleepy"
  image  = "nginx:1.0"
  cpu    = "10m"
  scale  = { min = 0, max = 2, requests = 20, idle = "1m" }
  ports  = { http = 80 }
  health = { http = "/healthz" }
}

resource "clusterd_service" "this" {
  for_each = { web = clusterd_app.web.name, sleepy = clusterd_app.sleepy.name }
  name     = each.key
  app      = each.value
  ports    = { http = { port = 80 } }
}

resource "clusterd_route" "this" {
  for_each = clusterd_service.this
  name     = each.key
  hosts    = ["${each.key}.shop.test"]
  service  = each.value.name
}
