# These runs only plan. TestPostgresHARecovery applies the module on real nodes.
variables {
  name  = "module-db"
  image = "postgres-ha:17"
}

run "opens_only_postgres_and_metrics_to_clients" {
  command = plan
  variables {
    access = { from = ["shop/api", "prometheus:9187"] }
  }
  assert {
    condition     = toset([for peer in clusterd_app.this.access.from : peer if !startswith(peer, "module-db-")]) == toset(["shop/api:5432", "shop/api:9187", "prometheus:9187"])
    error_message = "Clients get other ports than those of PostgreSQL and its metrics."
  }
  assert {
    condition     = toset(clusterd_app.etcd.access.from) == toset(["module-db:2379"])
    error_message = "Others than the members reach etcd."
  }
  assert {
    condition     = output.repository == null && length(clusterd_job.backup) == 0
    error_message = "The module makes backups unasked."
  }
  assert {
    condition     = alltrue([for volume in concat(clusterd_volume.data, clusterd_volume.etcd) : volume.deletion_protection && !volume.adopt])
    error_message = "A volume is unprotected, or the module takes over an existing one unasked."
  }
}

run "restores_beside_the_original" {
  command = plan
  variables {
    backup = { to = "s3:https://s3.example.com/backups/", secret = "backup", schedule = "@daily" }
    from   = { backup_of = "original", at = "2027-01-31T12:00:00Z" }

    placement = { spread = "rack" }
  }
  assert {
    condition     = alltrue([for app in [clusterd_app.this, clusterd_app.etcd] : app.placement.spread == "rack" && app.placement.one_per == "node"])
    error_message = "placement does not reach the members and etcd, or puts two on one node."
  }
  assert {
    condition     = output.repository == "s3:https://s3.example.com/backups/${clusterd_secret.members.namespace}/module-db"
    error_message = "The copy has no repository of its own."
  }
  assert {
    condition     = clusterd_app.this.init[0].env["FROM_REPOSITORY"] == "s3:https://s3.example.com/backups/${clusterd_secret.members.namespace}/original"
    error_message = "The restore does not read the original's repository."
  }
  assert {
    condition     = clusterd_job.backup["backup"].schedule == "@daily"
    error_message = "The backup lacks the schedule that was given."
  }
}

run "refuses_invalid_values" {
  command = plan
  variables {
    image   = "postgres-ha:latest"
    user    = "postgres"
    storage = "512Mi"
    access  = { from = ["api:8008"] }
    backup  = { to = "s3:http://s3.example.com/backups", secret = { name = "backup" } }
  }
  expect_failures = [var.image, var.user, var.storage, var.access, var.backup]
}

run "refuses_secrets_of_another_namespace" {
  command = plan
  variables {
    backup = { to = "s3:https://s3.example.com/backups", secret = { namespace = "platform", name = "backup" } }
  }
  expect_failures = [var.backup]
}

run "refuses_a_time_without_a_zone" {
  command = plan
  variables {
    from = { repository = "s3:https://s3.example.com/backups/shop/db", secret = { name = "backup" }, at = "2027-01-31 12:00" }
  }
  expect_failures = [var.from]
}

run "refuses_unknown_keys" {
  command = plan
  variables {
    access = { too = ["api"] }
    backup = { to = "s3:https://s3.example.com/backups", secret = { name = "backup" }, keep = 7 }
  }
  expect_failures = [var.access, var.backup]
}

run "refuses_a_parameter_that_the_module_sets" {
  command = plan
  variables {
    parameters = { SSL = "off" }
  }
  expect_failures = [var.parameters]
}

run "accepts_a_sensitive_destination" {
  command = plan
  module {
    source = "./tests/sensitive"
  }
}

run "shares_only_the_first_member" {
  command = plan
  variables {
    backup = { to = "s3:https://s3.example.com/backups", secret = "backup" }
    share  = { with = ["staging"], anonymize = "TRUNCATE users", columns = { users = ["id"] }, deadline = "3h" }
  }
  assert {
    condition     = clusterd_volume.data[0].share.anonymize.command[6] == jsonencode({ users = ["id"] })
    error_message = "The reviewed columns are not passed on."
  }
  assert {
    condition     = clusterd_volume.data[0].share.anonymize.deadline == "3h" && clusterd_app.this.init[1].name == "check-archive"
    error_message = "The deadline is not passed on, or a restored volume is not checked."
  }
  assert {
    condition     = [for volume in clusterd_volume.data : volume.share != null && volume.backup.to != null] == [true, false, false]
    error_message = "Copies do not come from the backups of the first member alone."
  }
}

run "gives_a_copy_no_way_to_the_original_archive" {
  command = plan
  variables {
    from = { backup_of = "prod/db-data-0" }
  }
  assert {
    condition     = clusterd_volume.data[0].from.backup_of == "prod/db-data-0" && !can(clusterd_app.this.init[0].env["FROM_REPOSITORY"])
    error_message = "The copy does not start from the shared volume."
  }
  assert {
    condition     = clusterd_volume.data[1].deletion_protection && !clusterd_volume.etcd[0].deletion_protection && !clusterd_app.etcd.deletion_protection
    error_message = "The data is not protected, or etcd would keep a preview from expiring."
  }
}
