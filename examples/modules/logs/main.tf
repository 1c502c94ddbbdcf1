locals {
  to        = merge({ loki = null, otlp = null, elasticsearch = null, syslog = null }, var.to)
  directory = "/var/lib/clusterd/agent/logs"
  headers   = var.authorization == null ? {} : { headers = { Authorization = "$${env:AUTHORIZATION}" } }
  syslog    = local.to.syslog == null ? null : regex("^(?P<network>tcp|udp)://(?P<host>[^:/]+):(?P<port>[0-9]+)$", local.to.syslog)

  # The file of the queue needs several times the size of its content, and must fit into the scratch mount.
  queue = { sending_queue = {
    enabled           = true
    storage           = "file_storage"
    sizer             = "bytes"
    queue_size        = 32 * 1024 * 1024
    block_on_overflow = false # the receiver retries
    num_consumers     = 4
    batch             = { sizer = "bytes", min_size = 256 * 1024, max_size = 3 * 1024 * 1024, flush_timeout = "1s" }
  } }
  retry = { retry_on_failure = { enabled = true, max_elapsed_time = "0s" } } # by default, lines are dropped after 5 minutes

  exporter = local.syslog != null ? "syslog" : local.to.elasticsearch != null ? "elasticsearch" : "otlphttp"
  exporters = {
    otlphttp = merge(local.headers, local.queue, local.retry, {
      endpoint = local.to.loki == null ? local.to.otlp : "${trimsuffix(local.to.loki, "/")}/otlp"
    })
    # This exporter has no retry_on_failure. Its timeout covers all retries of a request, and then drops the lines.
    elasticsearch = merge(local.headers, local.queue, {
      endpoints = [local.to.elasticsearch]
      timeout   = "0s"
      retry     = { max_retries = 1000000, retry_on_status = [401, 403, 429, 502, 503, 504] }
    })
    syslog = local.syslog == null ? null : merge(local.queue, local.retry, {
      endpoint = local.syslog.host
      port     = tonumber(local.syslog.port)
      network  = local.syslog.network
      tls      = { insecure = true }
    })
  }

  # What follows the name of an app or job in the names of its pods.
  pod_suffix = join("|", [
    "[a-z2-7]{6}-\\d+",     # revision and number
    "\\d{1,5}-\\d+",        # ordinal and epoch, which is never 0
    "\\d{12}-\\d+-\\d+",    # time of a scheduled run, index and attempt
    "[a-z0-9]+-\\d{1,5}-0", # first attempt of another run
    "run-[a-z2-7]{6}",      # one-off command
  ])
  path = "^/var/log/pods/(?P<namespace>[^_]+)_(?P<pod>(?P<app>[^_]+?)(?:-(?:${local.pod_suffix}))?)_(?P<uid>[^/]+)/(?P<container>[^/]+)/(?P<run>\\d+)\\.log"
  fields = {
    namespace = "resource[\"k8s.namespace.name\"]"
    app       = "resource[\"service.name\"]"
    pod       = "resource[\"k8s.pod.name\"]"
    uid       = "resource[\"k8s.pod.uid\"]"
    container = "resource[\"k8s.container.name\"]"
    run       = "resource[\"k8s.container.restart_count\"]"
    stream    = "attributes[\"log.iostream\"]"
    text      = "body"
  }

  # The operator "container" does most of this. But it refuses the names of rotated files, and keeps lines in memory
  # after their position has been saved.
  operators = concat(
    [
      {
        type      = "regex_parser"
        regex     = "^(?P<time>\\S+) (?P<stream>\\S+) (?P<logtag>[FP]) (?P<text>.*)"
        timestamp = { parse_from = "attributes.time", layout_type = "gotime", layout = "2006-01-02T15:04:05.999999999Z07:00" }
      },
      { type = "remove", field = "attributes.time" },
      { type = "regex_parser", parse_from = "attributes[\"log.file.path\"]", regex = local.path, cache = { size = 1024 } },
    ],
    [for name, field in local.fields : { type = "move", from = "attributes.${name}", to = field }],
    [{
      type              = "recombine"
      source_identifier = "attributes[\"log.file.path\"]"
      is_last_entry     = "attributes.logtag == 'F'"
      combine_field     = "body"
      combine_with      = ""
      max_log_size      = "1MiB"
    }],
    [
      for to, from in { message = "text", hostname = "pod", appname = "app", proc_id = "container" } :
      { type = "copy", from = local.fields[from], to = "attributes.${to}" } if local.syslog != null
    ],
  )

  config_file = "/etc/otelcol-contrib/config.yaml"
  config = {
    extensions = { file_storage = { directory = "/var/lib/otelcol", recreate = true } } # a power loss can damage it
    receivers = { filelog = merge(local.retry, {
      include                       = ["/var/log/pods/*_*_*/*/*.log*"]                     # files are rotated while the queue is full
      exclude                       = ["/var/log/pods/${var.namespace}_${var.name}-*/*/*"] # its own errors would multiply
      start_at                      = "beginning"
      include_file_path             = true
      preserve_trailing_whitespaces = true # a part of a long line may end with a space
      poll_interval                 = "1s"
      max_concurrent_files          = 64  # each holds 100 lines in memory while the queue is full
      fingerprint_size              = 128 # it is saved for each file, and begins with a time in nanoseconds
      storage                       = "file_storage"
      resource                      = { "k8s.node.name" = "$${env:CLUSTERD_NODE_NAME}" }
      operators                     = local.operators
    }) }
    exporters = { (local.exporter) = local.exporters[local.exporter] }
    service = {
      extensions = ["file_storage"]
      pipelines  = { logs = { receivers = ["filelog"], exporters = [local.exporter] } }
      telemetry = { metrics = { readers = [{ pull = { exporter = { prometheus = {
        host                = "0.0.0.0"
        port                = tonumber(local.ports.metrics)
        without_type_suffix = true
        without_units       = true
      } } } }] } }
    }
  }
  ports    = merge({ metrics = 8888 }, var.ports)
  secrets  = merge(var.authorization == null ? {} : { AUTHORIZATION = var.authorization }, var.secrets)
  security = merge({ user = "0", read_only_root = true }, var.security)

  # A position must be saved only after its lines are in the queue. The feature gate removes a buffer between the two.
  # With a full queue, a graceful stop would drop the waiting lines and still save their position.
  args = coalesce(var.args, ["--config=${local.config_file}", "--feature-gates=stanza.synchronousLogEmitter"])
  stop = merge({ signal = "SIGKILL" }, var.stop)
}

# Pods of other namespaces must not read the logs, so the collector has its own.
resource "clusterd_namespace" "this" {
  name        = var.namespace
  labels      = var.labels
  description = "Collects the logs of all containers."
  allow       = merge({ host_paths = concat([local.directory], var.audit_nodes == null ? [] : [var.audit_directory]) }, var.allow)

  quota = var.quota
}

resource "clusterd_app" "this" {
  namespace = clusterd_namespace.this.name
  name      = var.name
  labels    = var.labels
  image     = var.image
  per_node  = true
  cpu       = var.cpu
  memory    = var.memory
  secrets   = local.secrets
  security  = local.security
  files     = merge({ (local.config_file) = { content = yamlencode(local.config) } }, var.files)
  mounts = merge({
    "/var/log/pods"    = { host = local.directory, read_only = true }
    "/var/lib/otelcol" = { scratch = "192Mi" }
  }, var.mounts)
  args = local.args
  stop = local.stop

  placement    = var.placement
  update       = var.update
  init         = var.init
  sidecars     = var.sidecars
  ports        = local.ports
  health       = var.health
  restart      = var.restart
  limits       = var.limits
  env          = var.env
  configs      = var.configs
  identities   = var.identities
  pull         = var.pull
  sysctls      = var.sysctls
  ulimits      = var.ulimits
  timeouts     = var.timeouts
  pull_secret  = var.pull_secret
  access       = var.access
  host_network = var.host_network
  wait         = var.wait
}
