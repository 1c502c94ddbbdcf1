locals {
  s3_url       = "^s3:https://[a-zA-Z0-9.-]+(:[0-9]+)?/[^/\\s]+(/[^/\\s]+)*/?$"
  has_backup   = nonsensitive(sensitive(var.backup != null)) # for_each refuses sensitive values
  has_share    = nonsensitive(sensitive(var.share != null))
  repositories = local.has_backup ? "${trimsuffix(var.backup.to, "/")}/${local.namespace}" : null
  repository   = local.has_backup ? "${local.repositories}/${var.name}" : null

  backup_env     = local.has_backup ? { REPOSITORY = local.repository } : {}
  backup_secret  = try(var.backup.secret.name, var.backup.secret, null) # it has no other namespace, so the name is enough
  backup_secrets = local.has_backup ? { PGBACKREST_STANZA = clusterd_secret.members.refs["stanza"] } : {}
  backup_mounts  = local.has_backup ? { "/run/secrets/backup" = { secret = local.backup_secret } } : {}

  # Pods read the archive with its keys. Another namespace must not get those, so a copy for it comes from backups of
  # the first member's volume. The script leaves a new cluster, which knows nothing of the original's archive.
  is_copy = try(strcontains(var.from.backup_of, "/"), false)
  columns = can(var.share.all_data) ? "null" : jsonencode(try(var.share.columns, {}))
  share = var.share == null ? null : {
    with = var.share.with
    anonymize = {
      image       = var.image
      pull_secret = var.pull_secret
      user        = local.security.user
      memory      = var.memory
      deadline    = try(var.share.deadline, null)
      command     = ["bash", "-c", file("${path.module}/anonymize.sh"), "anonymize", var.database, try(var.share.anonymize, "SELECT 1"), local.columns]
    }
  }

  # Without share, the archive is the only backup: a restored volume would send its older history into it.
  volume_backups = [
    for i in range(3) : !local.has_backup ? null : {
      enabled = i == 0 && var.share != null ? null : false
      to      = i == 0 && var.share != null ? var.backup.to : null
      secret  = i == 0 && var.share != null ? { name = local.backup_secret } : null
    }
  ]

  # With share, the first volume can be restored all the same, as by clusterd volume restore --lost.
  archive_checks = [
    for _ in range(local.has_backup && local.has_share ? 1 : 0) : {
      name     = "check-archive"
      command  = ["bash", "-c", file("${path.module}/check-archive.sh")]
      cpu      = var.cpu
      memory   = var.memory
      security = local.security
      env      = merge(local.server_env, local.etcd_env)
      secrets  = merge(local.member_secrets, local.backup_secrets)
      mounts   = merge(local.member_mounts.create, local.server_mounts)
    }
  ]

  from_mounts = var.from == null || local.is_copy ? {} : { "/run/secrets/from" = { secret = try(var.from.secret.name, var.from.secret, local.backup_secret) } }
  from_env = var.from == null || local.is_copy ? {} : {
    FROM_REPOSITORY = try(trimsuffix(var.from.repository, "/"), "${local.repositories}/${var.from.backup_of}")
    FROM_TIME       = try(coalesce(var.from.at), "latest")
  }

  # Through this server of pgBackRest, the jobs back up the member that is the primary. It also empties the WAL spool.
  backup_sidecars = !local.has_backup ? {} : {
    backup = {
      image    = var.image
      command  = concat(local.run, ["backup-server.sh"])
      cpu      = "50m"
      security = local.security
      ports    = { pgbackrest = 8432 }
      env      = local.server_env
      secrets  = merge(local.member_secrets, local.backup_secrets)
      mounts   = merge(local.member_mounts.backup, local.server_mounts)
    }
  }
}

# Prepares the repository, and makes the first backup. Apply waits for it.
resource "clusterd_job" "prepare" {
  count       = local.has_backup ? 1 : 0
  namespace   = var.namespace
  name        = "${var.name}-prepare"
  labels      = var.labels
  adopt       = var.adopt
  image       = var.image
  pull_secret = var.pull_secret
  access      = { from = [], to = local.destinations }
  security    = local.security
  command     = concat(local.run, ["backup.sh", "prepare"])
  env         = merge(local.job_env, local.backup_env)
  secrets     = merge(local.member_secrets, local.backup_secrets)
  mounts      = local.member_mounts.main
  retries     = 2
  timeouts    = { create = "24h", update = "24h" }

  placement = var.placement
  pull      = var.pull

  depends_on = [clusterd_job.setup]
}

# A failed job is a problem in clusterd status. "archive" verifies that the write-ahead log arrives in S3.
resource "clusterd_job" "backup" {
  for_each    = toset(local.has_backup ? ["backup", "archive"] : [])
  namespace   = var.namespace
  name        = "${var.name}-${each.key}"
  labels      = var.labels
  adopt       = var.adopt
  image       = var.image
  pull_secret = var.pull_secret
  access      = { from = [], to = local.destinations }
  security    = local.security
  schedule    = each.key == "archive" ? "*/5 * * * *" : try(coalesce(var.backup.schedule), "0 3 * * *")
  command     = concat(local.run, ["backup.sh", each.key])
  env         = merge(local.job_env, local.backup_env, { KEEP_DAYS = try(var.backup.keep_days, "14"), ACCEPT_GAPS_UNTIL = try(var.backup.accept_gaps_until, "1970-01-01T00:00:00Z") })
  secrets     = merge(local.member_secrets, local.backup_secrets)
  mounts      = local.member_mounts.main
  retries     = 1

  # The checks go on while one of them makes a backup.
  concurrency = "allow"
  deadline    = "24h"

  placement = var.placement
  pull      = var.pull

  depends_on = [clusterd_job.prepare]
}
