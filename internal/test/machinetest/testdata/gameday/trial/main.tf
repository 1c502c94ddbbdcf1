# An app with a volume that comes and goes.
terraform {
  required_providers {
    clusterd = { source = "clusterd/clusterd" }
  }
}

provider "clusterd" { namespace = "shop" }

variable "trial" { default = 0 } # 0: none

resource "clusterd_volume" "trial" {
  for_each            = toset(var.trial == 0 ? [] : ["trial-${var.trial}"])
  name                = each.key
  size                = "16Mi"
  deletion_protection = false
}

resource "clusterd_app" "trial" {
  for_each = clusterd_volume.trial
  name     = each.key
  image    = "nginx:1.0"
  cpu      = "10m"
  mounts   = { "/data" = { volume = each.value.name } }
}
