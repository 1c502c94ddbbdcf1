# terraform query -generate-config-out=generated.tf
list "clusterd_node_pool" "all" {
  provider = clusterd
}
