# The machine joins with a token, such as that of clusterd_join. This resource waits until it is ready,
# and configures it. Destroy drains and deletes the node, and fails if the data of a volume would stay on it.
resource "clusterd_node" "w9" {
  name     = "w9"
  labels   = { zone = "a", disk = "ssd" }
  taints   = { dedicated = "shop:no_schedule" }
  timeouts = { create = "10m" }
}
