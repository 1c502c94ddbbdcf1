# clusterd_join with pool = "batch" has the user data for its machines.
resource "clusterd_node_pool" "batch" {
  name      = "batch"
  max_nodes = 20
  labels    = { zone = "a" }
  taints    = { dedicated = "batch:no_schedule" }
}
