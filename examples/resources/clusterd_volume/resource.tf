# A file system of 256 MiB on the disk of the first node that mounts it. It can grow, and
# is kept when the app is deleted.
resource "clusterd_volume" "data" {
  name = "data"
  size = "256Mi"

  # To move the data to a node while its pods run: node = "w2"

  # Volumes are protected by default. Remove this line for data that matters.
  deletion_protection = false
}

resource "clusterd_app" "db" {
  name  = "db"
  image = "redis:7"
  mounts = {
    "/data" = { volume = clusterd_volume.data.name }
    "/tmp"  = { scratch = "64Mi", in_memory = true } # in memory; without it, on the node's disk
  }
}

# Any number of pods can write to this one. They all run on its node.
resource "clusterd_volume" "files" {
  name                = "files"
  size                = "64Mi"
  writers             = "node"
  deletion_protection = false
}

resource "clusterd_app" "web" {
  name     = "web"
  image    = "nginx:1.27"
  replicas = 2
  mounts = {
    # One directory of the volume, which starts with the files that the image has here.
    "/usr/share/nginx/html" = { volume = clusterd_volume.files.name, path = "html", from_image = true }
  }
}

# Hourly backups, of which one is restored each Sunday as a test. The secret has
# RESTIC_PASSWORD, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
resource "clusterd_volume" "orders" {
  name = "orders"
  size = "20Gi"
  backup = {
    to           = "s3:https://s3.example.com/backups/prod"
    secret       = { name = "backup" }
    restore_test = "0 4 * * 0"
  }

  deletion_protection = false
}
