# The cluster generates all secrets. Plan and state do not contain them.
resource "clusterd_secret" "this" {
  namespace = var.namespace
  name      = var.name
  labels    = var.labels
  adopt     = var.adopt
  generate  = { password = { length = 32, version = var.password_version } }
}

# It is a secret of its own, because an app may mount all of the other.
resource "clusterd_secret" "admin" {
  namespace = var.namespace
  name      = "${var.name}-admin"
  labels    = var.labels
  adopt     = var.adopt
  generate  = { password = { length = 32, version = var.password_version } }
}

resource "clusterd_secret" "members" {
  namespace = var.namespace
  name      = "${var.name}-members"
  labels    = var.labels
  adopt     = var.adopt
  generate = {
    ca_key = { length = 64, charset = "hex" } # see scripts/certificate.sh
    stanza = { length = 12, charset = "hex" } # marks the backups as those of this module
  }
}

locals {
  namespace = clusterd_secret.members.namespace
  domain    = "${local.namespace}.app.cluster.local"
  hosts     = [for i in range(3) : "${var.name}-${i}.${var.name}.${local.domain}"]
  own_host  = "$(CLUSTERD_APP_NAME)-$(CLUSTERD_ORDINAL).$(CLUSTERD_APP_NAME).${local.domain}"
  data_path = "/var/lib/postgresql/data"

  # The command of all containers, which a script and its arguments follow. The check is not in a script, because
  # another image may lack them all.
  scripts_hash = substr(sha256(join("", [for name in sort(fileset("${path.module}/scripts", "[a-z]*.{py,sh}")) : file("${path.module}/scripts/${name}")])), 0, 16)
  run = ["bash", "-c", join(" ", [
    "cat /scripts/[a-z]*.[ps][yh] | sha256sum | grep -q ^${local.scripts_hash} && exec bash /scripts/$0 $@;",
    "echo 'The image does not fit this version of the module. Build it from the Dockerfile of the module, with a new tag.'; exit 1",
  ])]

  # What all containers with a certificate have.
  security       = { user = "postgres", drop = ["ALL"] }
  member_mounts  = { for name in ["main", "create", "backup"] : name => { "/run/member" = { scratch = "1Mi", in_memory = true, name = name } } }
  member_secrets = { CA_KEY = clusterd_secret.members.refs["ca_key"] }

  # libpq and pgBackRest read these, also in commands of clusterd exec.
  client_env = {
    PGSSLMODE         = "verify-full"
    PGSSLROOTCERT     = "/run/member/ca.crt"
    PGSSLCERT         = "/run/member/member.crt"
    PGSSLKEY          = "/run/member/member.key"
    PGBACKREST_CONFIG = "/run/member/pgbackrest.conf"
    MEMBER_DOMAIN     = "${var.name}.${local.domain}"
  }

  server_env = merge(local.client_env, local.backup_env, {
    PGDATA    = "${local.data_path}/pgdata"
    WAL_SPOOL = "${local.data_path}/wal-spool"
    PGHOST    = "/run/postgresql"
    DNS_NAMES = join(" ", concat(local.hosts, local.service_names))
  })

  service_names = flatten([
    for service in [var.name, "${var.name}-read"] : [
      for suffix in ["", ".${local.namespace}", ".${local.namespace}.svc", ".${local.namespace}.svc.cluster.local"] : "${service}${suffix}"
    ]
  ])

  socket_mounts = { "/run/postgresql" = { scratch = "1Mi", in_memory = true } }
  server_mounts = merge(local.socket_mounts, local.backup_mounts, {
    (local.data_path) = { volume = "${var.name}-data", size = var.storage }
  })

  # Clients get the ports of PostgreSQL and its metrics, never those of Patroni and pgBackRest.
  peer_with_port = "^([^:]+|\\[.+\\]):[0-9]+(/[a-z]+)?$"
  clients = flatten([
    for peer in try(coalesce(var.access.from), ["${local.namespace}/*"]) :
    can(regex(local.peer_with_port, peer)) ? [peer] : formatlist(strcontains(peer, ":") ? "[%s]:%d" : "%s:%d", peer, [5432, 9187])
  ])
  jobs         = formatlist("${var.name}-%s", ["setup:5432", "setup:8008", "prepare:5432", "prepare:8432", "backup:5432", "backup:8432", "archive:5432", "archive:8432"])
  destinations = try(distinct(concat(var.access.to, [var.name, local.etcd_name])), null)

  # A restore takes as long as the database is large.
  deadline = var.from == null ? "10m" : "24h"
}

# The app would create its volumes by itself. Declared here, they are protected and deleted with the module.
resource "clusterd_volume" "data" {
  count               = 3
  namespace           = var.namespace
  name                = "${var.name}-data-${count.index}"
  labels              = var.labels
  size                = var.storage
  deletion_protection = var.deletion_protection
  adopt               = var.adopt
  backup              = local.volume_backups[count.index]
  share               = count.index == 0 ? local.share : null
  from                = count.index == 0 && local.is_copy ? var.from : null

  driver = var.driver

  # A refresh would give one member another database than the others have.
  lifecycle {
    ignore_changes = [from]
  }
}

resource "clusterd_app" "this" {
  namespace   = var.namespace
  name        = var.name
  labels      = var.labels
  adopt       = var.adopt
  image       = var.image
  pull_secret = var.pull_secret
  replicas    = 3
  stateful    = { on_isolation = "keep" } # Patroni demotes a primary that is cut off
  placement   = merge({ one_per = "node" }, var.placement)
  access      = { from = concat(local.clients, local.jobs), to = local.destinations }
  cpu         = var.cpu
  memory      = var.memory
  security    = local.security
  ports       = merge({ postgres = 5432, patroni = 8008, ready = 8009 }, var.ports)
  command     = concat(local.run, ["patroni.sh"])
  secrets     = merge(local.member_secrets, local.backup_secrets, var.secrets)
  mounts      = merge(local.member_mounts.main, local.server_mounts, { "/dev/shm" = { scratch = var.memory, in_memory = true } }, var.mounts) # for parallel queries

  env = merge(local.server_env, local.etcd_env, {
    PATRONI_NAME                       = "${var.name}-$(CLUSTERD_ORDINAL)"
    PATRONI_RESTAPI_CONNECT_ADDRESS    = "$(CLUSTERD_POD_IP):8008" # Patroni would cache a name for 10 minutes
    PATRONI_POSTGRESQL_CONNECT_ADDRESS = "${local.own_host}:5432"
    PATRONICTL_CONFIG_FILE             = "/etc/patroni.yml"
  }, var.env)

  files = merge({
    "/etc/patroni.yml"         = { content = yamlencode(local.patroni) }
    "/etc/patroni-shared.json" = { content = jsonencode(local.patroni_shared) }
  }, var.files)

  init = flatten([
    {
      name     = "create"
      command  = concat(local.run, ["create.sh"])
      cpu      = var.cpu
      memory   = var.memory
      security = local.security
      env      = merge(local.server_env, local.etcd_env, local.from_env, { DATABASE = var.database, OWNER = var.user })
      secrets  = merge(local.member_secrets, local.backup_secrets)
      mounts   = merge(local.member_mounts.create, local.server_mounts, local.from_mounts)
      files = {
        "/etc/parameters.conf" = { content = join("", [for name, value in local.parameters : "${name} = '${replace(value, "'", "''")}'\n"]) }
      }
    },
    local.archive_checks,
    [for containers in [var.init] : containers if containers != null],
  ])

  sidecars = merge(local.backup_sidecars, {
    metrics = {
      image    = var.image
      command  = ["prometheus-postgres-exporter", "--config.file=/dev/null", "--log.level=error"]
      cpu      = "10m"
      memory   = "64Mi"
      security = { user = "nobody", drop = ["ALL"] }
      ports    = { metrics = 9187 }
      env      = { DATA_SOURCE_NAME = "host=/run/postgresql user=metrics dbname=postgres sslmode=disable" }
      mounts   = local.socket_mounts
    }
  }, var.sidecars)

  health = merge({
    port    = "patroni"
    timeout = "3s"
    ready   = { port = "ready", http = "/", timeout = "10s" } # a slow primary keeps its clients
    live    = { https = true, http = "/liveness", interval = "5s", threshold = 6 }
    primary = { port = "ready", http = "/primary" }
  }, var.health)

  # After a checkpoint, the primary stops and hands over sooner.
  stop = merge({ pre_stop = ["timeout", "60", "psql", "-qc", "CHECKPOINT"], grace_period = "120s" }, var.stop)

  # healthy_for gives Patroni the time to make a new standby synchronous. A rollback is safe, because the init
  # container refuses another major version before it touches the data. A pause would leave a member down for a typo.
  update              = merge({ healthy_for = "10s", deadline = local.deadline, on_failure = "rollback" }, var.update)
  timeouts            = merge({ create = local.deadline }, var.timeouts)
  deletion_protection = var.deletion_protection

  restart    = var.restart
  limits     = var.limits
  configs    = var.configs
  identities = var.identities
  pull       = var.pull
  sysctls    = var.sysctls
  ulimits    = var.ulimits

  depends_on = [clusterd_app.etcd, clusterd_volume.data]
}

locals {
  service_keys = ["ports", "aliases", "affinity", "ip", "ipv6", "external", "external_ip", "external_ipv6", "keep_client_address"]
  service      = merge({ for key in local.service_keys : key => null }, var.service)
  read_service = merge({ for key in local.service_keys : key => null }, var.read_service)
}

resource "clusterd_service" "primary" {
  namespace = var.namespace
  name      = var.name
  labels    = var.labels
  adopt     = var.adopt
  app       = clusterd_app.this.name
  pods      = "primary"
  ports     = merge({ postgres = { port = 5432, target = "postgres" } }, local.service.ports)

  aliases             = local.service.aliases
  affinity            = local.service.affinity
  ip                  = local.service.ip
  ipv6                = local.service.ipv6
  external            = local.service.external
  external_ip         = local.service.external_ip
  external_ipv6       = local.service.external_ipv6
  keep_client_address = local.service.keep_client_address
}

resource "clusterd_service" "standby" {
  namespace = var.namespace
  name      = "${var.name}-read"
  labels    = var.labels
  adopt     = var.adopt
  app       = clusterd_app.this.name
  pods      = "standby"
  ports     = merge({ postgres = { port = 5432, target = "postgres" } }, local.read_service.ports)

  aliases             = local.read_service.aliases
  affinity            = local.read_service.affinity
  ip                  = local.read_service.ip
  ipv6                = local.read_service.ipv6
  external            = local.read_service.external
  external_ip         = local.read_service.external_ip
  external_ipv6       = local.read_service.external_ipv6
  keep_client_address = local.read_service.keep_client_address
}

locals {
  job_env = merge(local.client_env, { PGHOST = clusterd_service.primary.dns_name })
}

# Sets the passwords. It uses the references with a version, so apps get a new password only after it has succeeded.
resource "clusterd_job" "setup" {
  namespace   = var.namespace
  name        = "${var.name}-setup"
  labels      = var.labels
  adopt       = var.adopt
  image       = var.image
  pull_secret = var.pull_secret
  access      = { from = [], to = local.destinations }
  security    = local.security
  command     = concat(local.run, ["setup.sh"])
  env         = merge(local.job_env, { DATABASE = var.database, OWNER = var.user, MEMBERS = join(" ", local.hosts) })
  secrets     = merge(local.member_secrets, { OWNER_PASSWORD = clusterd_secret.this.refs["password"], ADMIN_PASSWORD = clusterd_secret.admin.refs["password"] })
  mounts      = local.member_mounts.main
  retries     = 2
  triggers    = local.patroni_shared.postgresql.parameters

  placement = var.placement
  pull      = var.pull
}
