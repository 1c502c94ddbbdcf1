variables {
  namespace = "module-logs"
  image     = "nginx:1.0"
  to        = { loki = "https://loki.example.com/" }
}

run "runs_on_each_node" {
  assert {
    condition     = clusterd_app.this.per_node && clusterd_app.this.mounts["/var/log/pods"].read_only
    error_message = "The collector does not run on each node, or can change log files."
  }
  assert {
    condition     = yamldecode(output.config).exporters.otlphttp.endpoint == "https://loki.example.com/otlp"
    error_message = "The collector has another destination."
  }
}

run "sends_to_syslog" {
  command = plan
  variables {
    to = { syslog = "tcp://10.0.0.9:514" }
  }
  assert {
    condition     = yamldecode(output.config).exporters.syslog.port == 514 && yamldecode(output.config).service.pipelines.logs.exporters == ["syslog"]
    error_message = "The collector has another destination."
  }
}

run "ships_the_audit_log" {
  command = plan
  variables {
    audit_nodes = { server = "true" }
    wait        = false
  }
  assert {
    condition     = clusterd_app.audit[0].mounts["/var/log/audit"].read_only && clusterd_app.audit[0].placement.require.server == "true"
    error_message = "The collector can change the audit log, or runs on other nodes."
  }
}

run "refuses_to_mount_the_keys" {
  command = plan
  variables {
    audit_directory = "/var/lib/clusterd/server"
  }
  expect_failures = [var.audit_directory]
}

run "refuses_two_destinations" {
  command = plan
  variables {
    to = { loki = "https://loki.example.com", otlp = "https://otlp.example.com" }
  }
  expect_failures = [var.to]
}

run "refuses_syslog_without_port" {
  command = plan
  variables {
    to = { syslog = "10.0.0.9" }
  }
  expect_failures = [var.to]
}

run "refuses_a_misspelt_key" {
  command = plan
  variables {
    to = { lokki = "https://loki.example.com" }
  }
  expect_failures = [var.to]
}
