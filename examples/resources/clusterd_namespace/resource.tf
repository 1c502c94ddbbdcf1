resource "clusterd_namespace" "shop" {
  name        = "shop"
  description = "Web shop, contact: #shop"

  # With a quota, node ports, services, hosts and stored bytes have default limits.
  quota = { cpu = "16", memory = "32Gi", replicas = 200, storage = "500Gi", node_ports = 5 }

  # The team may use its dedicated nodes, and displace pods with a lower priority.
  allow = { tolerate = ["dedicated=shop"], max_priority = 70 }
}

# The reference makes Terraform create the namespace first, and destroy it last.
resource "clusterd_app" "web" {
  name      = "web"
  namespace = clusterd_namespace.shop.name
  image     = "nginx:1.27"
}

# A template: tokens with the role shop-pr-*/deployer can create up to 20 previews of it.
resource "clusterd_namespace" "previews" {
  name     = "shop-pr"
  quota    = { cpu = "2", memory = "4Gi", replicas = 10, storage = "5Gi" }
  allow    = { hosts = ["*.preview.example.com"] }
  previews = { max = 20, expires_after = "7d" }
}

# It has the quota of the template, and the host shop-pr-7.preview.example.com.
resource "clusterd_namespace" "preview" {
  name          = "shop-pr-7"
  preview_of    = clusterd_namespace.previews.name
  expires_after = "72h"
}
