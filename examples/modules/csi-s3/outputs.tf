output "name" {
  description = "Value for driver.name of volumes. With it, Terraform destroys them before the driver."
  value       = clusterd_app.this.driver.name
}
