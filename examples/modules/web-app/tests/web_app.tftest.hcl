variables {
  name        = "module-web"
  image       = "nginx:1.0"
  command     = ["sh", "-c", "trap exit QUIT; httpd -f -p 8080 -h /srv/www & wait"] # runs without capabilities, unlike nginx
  health_path = "/"
}

run "serves" {
  assert {
    condition     = clusterd_app.this.replicas == 2 && clusterd_app.this.security.read_only_root
    error_message = "The app does not follow the platform's rules."
  }
  assert {
    condition     = startswith(output.dns_name, "module-web.") && output.virtual_ip != ""
    error_message = "The service has no name or no address."
  }
}

run "scales_instead" {
  variables {
    scale = { max = 4 }
  }
  assert {
    condition     = clusterd_app.this.replicas == null && clusterd_app.this.scale.min == 2
    error_message = "replicas and scale are both set."
  }
}

run "stops_despite_scale" {
  variables {
    replicas = 0
    scale    = { max = 4 }
  }
  assert {
    condition     = clusterd_app.this.replicas == 0 && clusterd_app.this.scale == null
    error_message = "The app keeps its pods."
  }
}

run "refuses_latest" {
  command = plan
  variables {
    image = "nginx"
  }
  expect_failures = [var.image]
}

run "refuses_one_replica" {
  command = plan
  variables {
    replicas = 1
  }
  expect_failures = [var.replicas]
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

run "refuses_unknown_keys_and_privileges" {
  command = plan
  variables {
    service  = { alias = ["shop"] }
    route    = { path = {} }
    security = { read_only_root = false }
  }
  expect_failures = [var.service, var.route, var.security]
}
