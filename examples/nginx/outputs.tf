output "urls" {
  description = "URLs of the service, one per node."
  value       = [for node in data.clusterd_nodes.all.nodes : "http://${node.address}:${var.node_port}/"]
}

output "url" {
  description = "HTTPS address of the app."
  value       = clusterd_route.web.url
}

output "address" {
  description = "Address of a node, for the DNS record of the host."
  value       = values(data.clusterd_nodes.all.nodes)[0].address
}
