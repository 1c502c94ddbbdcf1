output "host" {
  description = "DNS name of the primary in the cluster. The port is 6379."
  value       = clusterd_service.this["primary"].dns_name
}

output "read_host" {
  description = "DNS name of the replicas that are in sync."
  value       = clusterd_service.this["standby"].dns_name
}

output "password" {
  description = "Reference to the password for apps: secrets = { REDIS_PASSWORD = module.redis.password }."
  value       = clusterd_secret.this.refs["password"]
  depends_on  = [clusterd_app.this] # apps get a new password only when Redis has it
}
