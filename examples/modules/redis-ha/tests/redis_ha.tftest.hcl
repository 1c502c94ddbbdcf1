variables {
  name                = "module-redis"
  deletion_protection = false
}

run "runs" {
  assert {
    condition     = startswith(output.host, "module-redis.") && startswith(output.read_host, "module-redis-read.")
    error_message = "The outputs name the wrong services."
  }
  assert {
    condition     = clusterd_app.this.access.from == ["${clusterd_app.this.namespace}/*:6379"]
    error_message = "By default, the pods of the namespace must reach Redis, and nothing else."
  }
}

run "keeps_clients_away_from_sentinel" {
  command = plan
  variables {
    access = { from = ["api", "shop/worker:6379"], to = [] }
  }
  assert {
    condition     = clusterd_app.this.access == { from = ["api:6379", "shop/worker:6379"], to = [] }
    error_message = "The access rules are not limited to the port of Redis."
  }
}

run "overrides_parameters" {
  command = plan
  variables {
    parameters = { maxmemory = "100mb" }
  }
  assert {
    condition     = regexall("maxmemory .*", clusterd_app.this.env.PARAMETERS) == tolist(["maxmemory 100mb"])
    error_message = "The parameter does not replace the default."
  }
}
