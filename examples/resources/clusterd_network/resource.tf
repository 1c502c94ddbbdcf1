resource "clusterd_network" "cluster" {
  # Unused addresses in a network of the nodes, for external = true.
  addresses = ["203.0.113.10-203.0.113.20"]

  # Routes get one of them.
  edge = { external = true }

  dns        = { "corp.example" = ["10.0.0.2"] }
  node_ports = { allow = ["1883", "8000-8099"] }
}

output "address_of_routes" {
  value = clusterd_network.cluster.external_address
}
