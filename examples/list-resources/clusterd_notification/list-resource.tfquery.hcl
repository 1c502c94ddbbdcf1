# terraform query -generate-config-out=generated.tf
list "clusterd_notification" "all" {
  provider = clusterd
}
