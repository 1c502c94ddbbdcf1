data "clusterd_route_ca" "cluster" {}

# Clients that trust this certificate accept routes with the issuer "cluster".
output "route_ca" {
  value = data.clusterd_route_ca.cluster.certificate
}
