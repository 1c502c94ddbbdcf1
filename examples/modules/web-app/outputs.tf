output "name" {
  description = "Name of the app."
  value       = clusterd_app.this.name
}

output "dns_name" {
  description = "DNS name of the service in the cluster. The port is 80."
  value       = clusterd_service.this.dns_name
}

output "virtual_ip" {
  description = "Virtual IP of the service."
  value       = clusterd_service.this.virtual_ip
}

output "url" {
  description = "HTTPS address of the first host. Null without hosts."
  value       = one(clusterd_route.this[*].url)
}
