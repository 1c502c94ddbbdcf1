# Patroni elects the primary in this etcd. It holds none of the database's data.
locals {
  etcd_name    = "${var.name}-etcd"
  etcd_hosts   = [for i in range(3) : "${local.etcd_name}-${i}.${local.etcd_name}.${local.domain}"]
  etcd_storage = "512Mi"

  # A copy expires with its preview, which a protected etcd would prevent. The members start without its state, too.
  etcd_protection = var.deletion_protection && !local.is_copy

  etcd_env = {
    ETCDCTL_ENDPOINTS = join(",", formatlist("https://%s:2379", local.etcd_hosts))
    ETCDCTL_CACERT    = "/run/member/ca.crt"
    ETCDCTL_CERT      = "/run/member/member.crt"
    ETCDCTL_KEY       = "/run/member/member.key"
  }
}

resource "clusterd_volume" "etcd" {
  count               = 3
  namespace           = var.namespace
  name                = "${local.etcd_name}-${count.index}"
  labels              = var.labels
  size                = local.etcd_storage
  deletion_protection = local.etcd_protection
  adopt               = var.adopt
  backup              = { enabled = false } # an older state could elect a standby that lacks commits

  driver = var.driver
}

resource "clusterd_app" "etcd" {
  namespace    = var.namespace
  name         = local.etcd_name
  labels       = var.labels
  adopt        = var.adopt
  image        = var.image
  pull_secret  = var.pull_secret
  replicas     = 3
  stateful     = { on_isolation = "keep" }
  placement    = merge({ one_per = "node" }, var.placement)
  access       = { from = ["${var.name}:2379"], to = [] }
  memory       = "192Mi"
  security     = local.security
  init_process = true
  ports        = { client = 2379, peer = 2380, health = 2381 }
  command      = concat(local.run, ["etcd.sh"])
  env          = merge(local.etcd_env, { OWN_HOST = local.own_host, DNS_NAMES = join(" ", local.etcd_hosts) })
  secrets      = local.member_secrets
  mounts       = merge(local.member_mounts.main, { "/data" = { volume = local.etcd_name, size = local.etcd_storage } })
  health       = { port = "health", http = "/health", timeout = "3s" }

  deletion_protection = local.etcd_protection

  pull = var.pull

  depends_on = [clusterd_volume.etcd]
}
