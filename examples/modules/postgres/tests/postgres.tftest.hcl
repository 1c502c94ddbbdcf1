variables {
  name                = "module-db"
  deletion_protection = false
}

run "runs" {
  assert {
    condition     = clusterd_app.this.mounts["/var/lib/postgresql/data"].volume == "module-db-data"
    error_message = "The data directory is not on the volume."
  }
  assert {
    condition     = startswith(output.password, "module-db/password@") && startswith(output.host, "module-db.")
    error_message = "The outputs for apps are wrong."
  }
  assert {
    condition     = !clusterd_volume.this.adopt
    error_message = "The module takes over an existing volume unasked."
  }
}

run "grows" {
  variables {
    storage = "2Gi"
  }
  assert {
    condition     = clusterd_app.this.mounts["/var/lib/postgresql/data"].size == "2Gi"
    error_message = "The volume did not grow."
  }
}

run "rotates_the_password" {
  variables {
    password_version = 1
    storage          = "2Gi"
  }
  assert {
    condition     = clusterd_secret.this.generate["password"].version == 1
    error_message = "The cluster generated no new password."
  }
}

run "refuses_a_volume_that_is_too_small" {
  command = plan
  variables {
    storage = "16Mi"
  }
  expect_failures = [var.storage]
}

run "refuses_names_that_would_fail_in_the_container" {
  command = plan
  variables {
    database = "o'brien"
    user     = "pg_app"
  }
  expect_failures = [var.database, var.user]
}

run "keeps_the_text_of_parameters" {
  command = plan
  variables {
    storage    = "2Gi"
    parameters = { TimeZone = "UTC", cluster_name = "it's $(ADMIN_PASSWORD)", work_mem = null }
  }
  assert {
    condition     = join(" ", slice(clusterd_app.this.command, 4, length(clusterd_app.this.command))) == "--timezone=UTC --cluster_name=it's $$(ADMIN_PASSWORD)"
    error_message = "The database gets other parameters."
  }
}

run "refuses_another_port" {
  command = plan
  variables {
    storage    = "2Gi"
    parameters = { Port = 5433 }
  }
  expect_failures = [var.parameters]
}

run "passes_on_access" {
  command = plan
  variables {
    storage = "2Gi"
    access  = { from = ["shop/api"] }
  }
  assert {
    condition     = clusterd_app.this.access == var.access
    error_message = "The module changes the access rules."
  }
}

run "adds_a_restore_test_to_backups" {
  command = plan
  variables {
    storage = "2Gi"
    backup  = { to = "s3:https://s3.example.com/backups", secret = { name = "module-db" }, restore_test = "@daily" }
  }
  assert {
    condition     = clusterd_volume.this.backup.restore_test == "@daily" && clusterd_volume.this.backup.check.image == var.image
    error_message = "The backup lacks the check, or the schedule that was given."
  }
}

run "rejects_a_misspelt_anonymize" {
  command = plan
  variables {
    storage = "2Gi"
    share   = { with = ["staging"], anonymise = "TRUNCATE users" }
  }
  expect_failures = [var.share]
}

run "rejects_sharing_all_data_by_omission" {
  command = plan
  variables {
    storage = "2Gi"
    share   = { with = ["staging"] }
  }
  expect_failures = [var.share]
}

run "rejects_all_data_that_is_false" {
  command = plan
  variables {
    storage = "2Gi"
    share   = { with = ["staging"], all_data = false }
  }
  expect_failures = [var.share]
}

run "rejects_anonymize_that_is_no_sql" {
  command = plan
  variables {
    storage = "2Gi"
    share   = { with = ["staging"], anonymize = false }
  }
  expect_failures = [var.share]
}

run "rejects_all_data_beside_sql" {
  command = plan
  variables {
    storage = "2Gi"
    share   = { with = ["staging"], all_data = true, anonymize = "TRUNCATE users" }
  }
  expect_failures = [var.share]
}

run "rejects_columns_without_tables" {
  command = plan
  variables {
    storage = "2Gi"
    share   = { with = ["staging"], anonymize = "TRUNCATE users", columns = ["users.id"] }
  }
  expect_failures = [var.share]
}

run "has_reviewed_no_column_by_default" {
  command = plan
  variables {
    storage = "2Gi"
    backup  = { to = "s3:https://s3.example.com/backups", secret = { name = "backup" } }
    share   = { with = ["staging"], anonymize = "TRUNCATE users" }
  }
  assert {
    condition     = clusterd_volume.this.share.anonymize.command[6] == "{}"
    error_message = "A share without columns accepts some."
  }
}

run "anonymizes_with_the_deadline_and_the_libraries" {
  command = plan
  variables {
    storage    = "2Gi"
    backup     = { to = "s3:https://s3.example.com/backups", secret = { name = "backup" } }
    parameters = { shared_preload_libraries = "pg_stat_statements", work_mem = null }
    share      = { with = ["staging"], all_data = true, deadline = "3h" }
  }
  assert {
    condition     = clusterd_volume.this.share.anonymize.deadline == "3h" && clusterd_volume.this.share.anonymize.command[7] == "pg_stat_statements"
    error_message = "The command lacks the deadline or the libraries."
  }
}
