variables {
  name        = "bazaar-team"
  description = "Bazaar, on call: bazaar@example.com"
  quota       = { cpu = "2", memory = "2Gi", replicas = 20 }
  defaults    = { pull_secret = "registry" }
}

run "grants" {
  assert {
    condition     = clusterd_namespace.this.quota.cpu == "2" && clusterd_namespace.this.defaults.memory == "128Mi" && clusterd_namespace.this.defaults.pull_secret == "registry"
    error_message = "The namespace has another quota or other defaults."
  }
  assert {
    condition     = output.namespace == "bazaar-team"
    error_message = "The namespace has another name."
  }
}

run "raises_the_quota_in_place" {
  variables {
    quota = { cpu = "4", memory = "2Gi", replicas = 20 }
  }
  assert {
    condition     = clusterd_namespace.this.quota.cpu == "4"
    error_message = "The quota was not raised."
  }
}

run "refuses_the_default_namespace" {
  command = plan
  variables {
    name = "default"
  }
  expect_failures = [var.name]
}

run "refuses_the_platforms_directories" {
  command = plan
  variables {
    allow = { host_paths = ["/etc/ssl"] }
  }
  expect_failures = [var.allow]
}

run "refuses_other_privileges" {
  command = plan
  variables {
    allow = { privileged = true }
  }
  expect_failures = [var.allow]
}

run "refuses_a_quota_that_is_none" {
  command = plan
  variables {
    quota = { cpu = "1m", memory = "2Gi" }
  }
  expect_failures = [var.quota]
}

run "passes_on_access" {
  command = plan
  variables {
    access = { from = ["shop/api"] }
  }
  assert {
    condition     = clusterd_namespace.this.access == var.access
    error_message = "The module changes the access rules."
  }
}
