variable "namespace" {
  description = "Namespace of the team. Default: the provider's."
  type        = string
  default     = null
}

variable "name" {
  description = "Name of the app and of the service for writing. The names of all other objects begin with it."
  type        = string
  nullable    = false
}

variable "image" {
  description = "Image that was built from the Dockerfile of this version of the module."
  type        = string
  nullable    = false
  validation {
    condition     = provider::clusterd::parse_image(var.image).tag != "latest"
    error_message = "Use a fixed tag. Another major version of PostgreSQL cannot read the data."
  }
}

variable "pull_secret" {
  description = "Name of the secret with the credentials for a private registry. It has the keys registry, username and password. Default: none."
  type        = string
  default     = null
}

variable "database" {
  description = "Name of the database that is created at the first start."
  type        = string
  default     = "app"
  nullable    = false
  validation {
    condition     = !contains(["", "postgres", "template0", "template1"], var.database)
    error_message = "database must not be empty, or postgres, template0 or template1, which belong to PostgreSQL."
  }
}

variable "user" {
  description = "Owner of the database. It is not a superuser."
  type        = string
  default     = "app"
  nullable    = false
  validation {
    condition     = !contains(["postgres", "admin", "metrics"], var.user)
    error_message = "user must not be postgres, admin or metrics, which belong to the module."
  }
  validation {
    condition     = !can(regex("^(pg_.*|public|none|)$", var.user))
    error_message = "user must not be empty, public or none, or start with pg_: PostgreSQL reserves these names."
  }
}

variable "password_version" {
  description = "Change this number to generate new passwords for the database's owner and for admin. That restarts the apps that use the passwords."
  type        = number
  default     = 0
  nullable    = false
}

variable "storage" {
  description = "Size of each member's volume. It can only grow."
  type        = string
  default     = "10Gi"
  nullable    = false
  validation {
    condition     = provider::clusterd::bytes(var.storage) >= provider::clusterd::bytes("1Gi")
    error_message = "storage must be at least 1Gi, because the write-ahead log needs room, too."
  }
}

variable "cpu" {
  description = "CPU reserved for each member."
  type        = string
  default     = "250m"
  nullable    = false
}

variable "memory" {
  description = "Memory reserved for each member, which is also its limit. A quarter becomes shared_buffers."
  type        = string
  default     = "512Mi"
  nullable    = false
  validation {
    condition     = provider::clusterd::bytes(var.memory) >= provider::clusterd::bytes("256Mi")
    error_message = "memory must be at least 256Mi."
  }
}

variable "parameters" {
  description = "Settings of postgresql.conf, such as max_connections = 200. A change is rolled out with one switchover."
  type        = map(string)
  default     = {}
  nullable    = false
  validation {
    condition     = length(setintersection([for name in keys(var.parameters) : lower(name)], local.reserved_parameters)) == 0
    error_message = "parameters must not contain those that the module sets: ${join(", ", local.reserved_parameters)}."
  }
}

variable "deletion_protection" {
  description = "Protect the database and its data from deletion."
  type        = bool
  default     = true
  nullable    = false
}

variable "adopt" {
  description = "Take over the volumes and all other objects if they already exist, even from another configuration. The objects then get this module's settings. Destroying the module deletes them."
  type        = bool
  default     = false
  nullable    = false
}

variable "backup" {
  description = "Turns on WAL archiving and base backups to S3. Set to and secret as in backup of clusterd_volume. The optional keys are schedule, keep_days and accept_gaps_until. Default: no point-in-time recovery."
  type        = any
  default     = null
  validation {
    condition     = var.backup == null ? true : length(setsubtract(keys(var.backup), ["to", "secret", "schedule", "keep_days", "accept_gaps_until"])) == 0
    error_message = "backup accepts only to, secret, schedule, keep_days and accept_gaps_until."
  }
  validation {
    condition     = var.backup == null || (can(regex(local.s3_url, var.backup.to)) && can(var.backup.secret))
    error_message = "backup needs to = \"s3:https://HOST/BUCKET/PREFIX\", and secret."
  }
  validation {
    condition     = can(regex("^[1-9][0-9]{0,3}$", try(var.backup.keep_days, 1)))
    error_message = "backup.keep_days must be a whole number from 1 to 9999."
  }
  validation {
    condition     = !can(var.backup.accept_gaps_until) || can(timeadd(var.backup.accept_gaps_until, "0s"))
    error_message = "backup.accept_gaps_until must be a time such as 2027-01-31T12:00:00Z."
  }
  validation {
    condition     = !can(var.backup.secret) || try(join(" ", keys(var.backup.secret)) == "name", !strcontains(var.backup.secret, "/"), false)
    error_message = "backup.secret must be { name = NAME } or only the name, a secret of the database's own namespace, because its pods read the key. Use a key of this team that is limited to <backup.to>/<namespace>/."
  }
}

variable "from" {
  description = "Archive to restore into a new database. Set either backup_of, or repository and secret. To restore to a point in time, add at. To copy a database that another namespace shares, set backup_of to NAMESPACE/NAME-data-0. Set database and user to the same values as in the original. Default: an empty database."
  type        = any
  default     = null
  validation {
    condition = var.from == null ? true : contains(
      ["backup_of", "repository secret"], join(" ", setsubtract(keys(var.from), ["at"]))
    )
    error_message = "from needs either backup_of, or repository and secret. Besides, it accepts only at."
  }
  validation {
    condition     = var.backup != null || try(strcontains(var.from.backup_of, "/"), true)
    error_message = "from.backup_of looks in backup.to, which is not set. Set backup, or use from.repository and from.secret."
  }
  validation {
    condition     = !can(var.from.repository) || can(regex(local.s3_url, var.from.repository))
    error_message = "from.repository must look like s3:https://HOST/BUCKET/PREFIX/NAMESPACE/NAME."
  }
  validation {
    condition     = !can(var.from.secret) || try(join(" ", keys(var.from.secret)) == "name", !strcontains(var.from.secret, "/"), false)
    error_message = "from.secret must be { name = NAME } or only the name, a secret of the database's own namespace, because its pods read the key."
  }
  validation {
    condition     = try(var.from.at, "latest") == "latest" || can(timeadd(var.from.at, "0s"))
    error_message = "from.at must be latest, or a time such as 2027-01-31T12:00:00Z."
  }
}

variable "share" {
  description = "Lets other namespaces copy the database from its backups. List these namespaces in with. anonymize is SQL that changes each copy before they get it. columns lists the columns that you have reviewed, by table; a copy with any other fails. To share all data instead, set all_data = true. deadline limits the time for the SQL and the dump, and defaults to 1h. By default, no namespace may copy the database."
  type        = any
  default     = null
  validation {
    condition     = var.share == null ? true : join(" ", setsubtract(keys(var.share), ["anonymize", "columns", "all_data", "deadline"])) == "with"
    error_message = "share needs with. Besides, it accepts only anonymize, columns, all_data and deadline."
  }
  validation {
    condition = var.share == null ? true : (
      can(var.share.all_data)
      ? try(var.share.all_data == true, false) && !can(var.share.anonymize) && !can(var.share.columns)
      : try(trimspace(var.share.anonymize) != "" && var.share.anonymize == tostring(var.share.anonymize), false)
    )
    error_message = "share needs SQL in anonymize. To give the other namespaces all data instead, set all_data = true, without anonymize and columns."
  }
  validation {
    condition     = !can(var.share.columns) || can([for names in values(var.share.columns) : join("", names)])
    error_message = "share.columns must list the columns of each table, such as { customers = [\"id\", \"email\"] }."
  }
}

variable "access" {
  description = "Firewall rules: who may connect to PostgreSQL and its metrics (from), and where the pods may connect to (to). By default, from allows the pods of the namespace, and to allows what the namespace allows."
  type        = map(list(string))
  default     = {}
  nullable    = false
  validation {
    condition     = length(setsubtract(keys(var.access), ["from", "to"])) == 0
    error_message = "access accepts only from and to."
  }
  validation {
    condition     = try(alltrue([for peer in var.access.from : !can(regex(local.peer_with_port, peer)) || can(regex(":(5432|9187)$", peer))]), true)
    error_message = "access.from can open only the ports 5432 (PostgreSQL) and 9187 (metrics)."
  }
}

variable "labels" {
  description = "Labels of all objects of the module."
  type        = map(string)
  default     = null
}

variable "placement" {
  description = "On which nodes the pods run."
  type        = any
  default     = null
}

variable "update" {
  description = "How changes are rolled out."
  type        = any
  default     = null
}

variable "init" {
  description = "Init containers in the order in which they run, each with a name."
  type        = any
  default     = null
}

variable "sidecars" {
  description = "Sidecars by name."
  type        = any
  default     = null
}

variable "ports" {
  description = "Ports of the container by name, such as metrics = 9102."
  type        = map(string)
  default     = null
}

variable "health" {
  description = "Health checks."
  type        = any
  default     = null
}

variable "stop" {
  description = "How containers are stopped."
  type        = any
  default     = null
}

variable "restart" {
  description = "How containers are restarted."
  type        = any
  default     = null
}

variable "limits" {
  description = "Upper limits for the resources of the container."
  type        = any
  default     = null
}

variable "env" {
  description = "Environment variables."
  type        = map(string)
  default     = null
}

variable "secrets" {
  description = "Environment variables from secrets."
  type        = map(string)
  default     = null
}

variable "configs" {
  description = "Environment variables from configs."
  type        = map(string)
  default     = null
}

variable "files" {
  description = "Files by absolute path."
  type        = any
  default     = null
}

variable "mounts" {
  description = "Storage by absolute path."
  type        = any
  default     = null
}

variable "identities" {
  description = "Workload identity tokens for clouds, Vault and the cluster's API, by name."
  type        = any
  default     = null
}

variable "pull" {
  description = "When a node pulls the image."
  type        = string
  default     = null
}

variable "sysctls" {
  description = "Kernel parameters of the pods."
  type        = map(string)
  default     = null
}

variable "ulimits" {
  description = "Limits for the processes of the container."
  type        = map(string)
  default     = null
}

variable "timeouts" {
  description = "How long apply waits."
  type        = any
  default     = null
}

variable "driver" {
  description = "CSI driver that provides the volumes."
  type        = any
  default     = null
}

variable "service" {
  description = "Further attributes of the service of the primary, as in clusterd_service."
  type        = any
  default     = {}
  nullable    = false
  validation {
    condition     = length(setsubtract(keys(var.service), local.service_keys)) == 0
    error_message = "service accepts only these keys: ${join(", ", local.service_keys)}."
  }
}

variable "read_service" {
  description = "Further attributes of the service of the standbys, as in clusterd_service."
  type        = any
  default     = {}
  nullable    = false
  validation {
    condition     = length(setsubtract(keys(var.read_service), local.service_keys)) == 0
    error_message = "read_service accepts only these keys: ${join(", ", local.service_keys)}."
  }
}
