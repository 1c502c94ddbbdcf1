output "host" {
  description = "DNS name of the primary in the cluster. The port is 5432."
  value       = clusterd_service.primary.dns_name
  depends_on  = [clusterd_job.setup, clusterd_job.prepare]
}

output "read_host" {
  description = "DNS name of the standbys, for queries that may see slightly older data."
  value       = clusterd_service.standby.dns_name
  depends_on  = [clusterd_job.setup, clusterd_job.prepare]
}

output "database" {
  description = "Name of the database."
  value       = var.database
}

output "user" {
  description = "Owner of the database."
  value       = var.user
}

output "password" {
  description = "Reference to the password for apps: secrets = { PGPASSWORD = module.db.password }."
  value       = clusterd_secret.this.refs["password"]
  depends_on  = [clusterd_job.setup] # apps get a new password only when the database has it
}

output "admin_password" {
  description = "Reference to the password of the superuser admin. Give it to no app: a superuser can run programs in the database's container."
  value       = clusterd_secret.admin.refs["password"]
  depends_on  = [clusterd_job.setup]
}

output "repository" {
  description = "Where the backups are, for from.repository of another module. Null without backup."
  value       = local.repository
}
