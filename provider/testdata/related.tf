# Valid resources whose values are valid only together. values_test.go treats them like the examples.

resource "clusterd_app" "checks" {
  name   = "checks"
  image  = "nginx:1"
  cpu    = "10m"
  memory = "16Mi"
  limits = { cpu = "20m", memory = "32Mi" }
  ports  = { admin = 9000 }
  health = { start = { tcp = true }, live = { grpc = true, port = "admin" }, ready = { exec = ["true"] } }
  scale  = { min = 4, max = 6, memory_percent = 80 }
  update = { min_available = 4, surge = 1, canary = 2, auto_promote = "1m" }
  init   = [{ name = "setup", args = ["-x"], env = { A = "1" } }]
}

resource "clusterd_app" "readers" {
  name     = "readers"
  image    = "nginx:1"
  replicas = 3
  update   = { surge = 2 }
  mounts = {
    "/a" = { volume = "a", read_only = true }
    "/b" = { volume = "b", read_only = true }
    "/s" = { scratch = "8Mi", in_memory = true, owner = "www", mode = "0700" }
  }
  sidecars = {
    s = { image = "nginx:1", mounts = { "/s" = { scratch = "8Mi", in_memory = true, owner = "www", mode = "0700" } } }
  }
}

resource "clusterd_app" "ordinals" {
  name     = "ordinals"
  image    = "nginx:1"
  replicas = 3
  stateful = {}
  mounts   = { "/d" = { volume = "d", size = "32Mi" } }
}

resource "clusterd_app" "daemon" {
  name     = "daemon"
  image    = "nginx:1"
  per_node = true
  update   = { min_available = 5 }
}

resource "clusterd_service" "dns" {
  name  = "dns"
  app   = "dns"
  ports = { a = { port = 53, protocol = "udp", node_port = 30053 }, b = { port = 53, node_port = 30053 } }
}

resource "clusterd_config" "binary" {
  name        = "binary"
  binary_data = { key = "AAE=" }
}

resource "clusterd_network" "proxied" {
  edge = { proxy_protocol = true, trusted_proxies = ["10.0.0.0/8"] }
}

resource "clusterd_role" "logs" {
  name  = "logs"
  rules = { r = { namespaces = ["shop"], kinds = ["apps", "pods"], verbs = ["logs"] } }
}
