variables {
  name   = "module-worker"
  image  = "nginx:1.0"
  mounts = { "/tmp" = { scratch = "8Mi", in_memory = true, owner = "999:999", mode = "0700" } }
}

run "works" {
  assert {
    condition     = clusterd_app.this.replicas == 1 && clusterd_app.this.stop.grace_period == "30s"
    error_message = "The app has other replicas or another grace period."
  }
}

run "passes_on_all_settings_of_mounts" {
  command = plan
  assert {
    condition     = clusterd_app.this.mounts["/tmp"].in_memory && clusterd_app.this.mounts["/tmp"].owner == "999:999" && clusterd_app.this.mounts["/tmp"].mode == "0700"
    error_message = "The module drops settings of mounts."
  }
}

run "replaces_without_overlap" {
  variables {
    image   = "nginx:2.0"
    overlap = false
  }
  assert {
    condition     = clusterd_app.this.update.strategy == "recreate"
    error_message = "Old and new pods would run at the same time."
  }
}

run "refuses_latest" {
  command = plan
  variables {
    image = "nginx:latest"
  }
  expect_failures = [var.image]
}

run "passes_on_access" {
  command = plan
  variables {
    access = { from = ["shop/api"] }
  }
  assert {
    condition     = clusterd_app.this.access == var.access
    error_message = "The module changes the access rules."
  }
}

run "follows_only_its_queue" {
  command = plan
  variables {
    ports = { metrics = 9100 }
    scale = { max = 3, metric = { name = "queue_length", per_pod = 10 } }
  }
  assert {
    condition     = clusterd_app.this.scale.metric.per_pod == 10 && clusterd_app.this.scale.cpu_percent == null
    error_message = "The module drops the metric, or adds a target for cpu."
  }
}
