# The output repository becomes sensitive, which Terraform allows only in a module that is called.
module "db" {
  source = "../.."
  name   = "module-db"
  image  = "postgres-ha:17"
  backup = sensitive({ to = "s3:https://s3.example.com/backups", secret = { name = "backup" } })
}
