resource "clusterd_namespace" "this" {
  name        = var.name
  labels      = var.labels
  description = var.description
  quota       = var.quota
  defaults    = merge({ cpu = "100m", memory = "128Mi" }, var.defaults)
  allow       = var.allow
  access      = var.access

  previews      = var.previews
  backup        = var.backup
  expires_after = var.expires_after
  force_destroy = var.force_destroy
  adopt         = var.adopt
  timeouts      = var.timeouts
}
