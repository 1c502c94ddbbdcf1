# terraform query -generate-config-out=generated.tf
list "clusterd_nodepool" "all" {
  provider = clusterd
}
