variable "namespace" {
  description = "Namespace of the team. Default: the provider's."
  type        = string
  default     = null
}

variable "name" {
  description = "Name of the app, its secret and its service. The volume is <name>-data-0."
  type        = string
  nullable    = false
}

variable "image" {
  description = "PostgreSQL image that creates the database from POSTGRES_DB, POSTGRES_USER and POSTGRES_PASSWORD, like the official one. It needs bash, and the setpriv of util-linux."
  type        = string
  default     = "postgres:15"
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
  # start.sh has the name in SQL, and psql takes one with = or :// for a connection string.
  validation {
    condition     = can(regex("^[^'\"=[:cntrl:]]+$", var.database)) && !strcontains(var.database, "://") && var.database != "template0"
    error_message = "database must not be empty or template0, and must not contain quotes, =, :// or control characters."
  }
}

variable "user" {
  description = "Owner of the database. It is not a superuser."
  type        = string
  default     = "app"
  nullable    = false
  validation {
    condition     = var.user != "admin"
    error_message = "user must not be admin, which is the superuser."
  }
  validation {
    condition     = !can(regex("^(pg_.*|public|none|)$", var.user))
    error_message = "user must not be empty, public or none, or start with pg_: PostgreSQL reserves these names."
  }
  # start.sh has the name in SQL, also in the format of a RAISE.
  validation {
    condition     = !can(regex("['\"%[:cntrl:]]", var.user))
    error_message = "user must not contain quotes, % or control characters."
  }
}

variable "password_version" {
  description = "Change this number to generate new passwords for the database's owner and for admin. That restarts the database, and the apps that use the passwords."
  type        = number
  default     = 0
  nullable    = false
}

variable "parameters" {
  description = "Settings of postgresql.conf, such as max_connections = 200. A change restarts the database."
  type        = map(string)
  default     = {}
  nullable    = false
  validation {
    condition     = alltrue([for name in keys(var.parameters) : can(regex("^[A-Za-z_][A-Za-z0-9_.]*$", name))])
    error_message = "The names of parameters must have only letters, digits, _ and dots."
  }
  validation {
    condition     = !anytrue([for name in keys(var.parameters) : contains(["listen_addresses", "port", "data_directory"], lower(name))])
    error_message = "parameters must not contain those that the module relies on: listen_addresses, port, data_directory."
  }
}

variable "storage" {
  description = "Size of the volume. It can only grow."
  type        = string
  default     = "1Gi"
  nullable    = false
  validation {
    condition     = provider::clusterd::bytes(var.storage) >= provider::clusterd::bytes("256Mi")
    error_message = "storage must be at least 256Mi. An empty database needs 64Mi, and its write-ahead log as much."
  }
}

variable "cpu" {
  description = "CPU reserved for the database."
  type        = string
  default     = "250m"
  nullable    = false
}

variable "memory" {
  description = "Memory reserved for the database, which is also its limit."
  type        = string
  default     = "256Mi"
  nullable    = false
}

variable "on_isolation" {
  description = "What the database does when its node cannot reach the servers: stop, or keep running (keep)."
  type        = string
  default     = "keep"
  nullable    = false
  validation {
    condition     = contains(["stop", "keep"], var.on_isolation)
    error_message = "on_isolation must be stop or keep."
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
  description = "Backup settings, as in backup of clusterd_volume. You must set to and secret. The module adds a weekly restore test, which needs PostgreSQL 14 or later. Default: the namespace's backup settings, without the restore test."
  type        = any
  default     = null
}

variable "from" {
  description = "Backup to restore into a new database, as in from of clusterd_volume. Set database and user to the same values as in the original. Default: an empty database."
  type        = any
  default     = null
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
  description = "Firewall rules: who may connect to the pods (from), and where the pods may connect to (to). Default: the namespace's rules."
  type        = any
  default     = null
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

variable "security" {
  description = "User and privileges of the container."
  type        = any
  default     = null
}

variable "driver" {
  description = "CSI driver that provides the volumes."
  type        = any
  default     = null
}

variable "node" {
  description = "Node whose disk has the data. A change moves the volume."
  type        = string
  default     = null
}

variable "service" {
  description = "Further attributes of the service, as in clusterd_service."
  type        = any
  default     = {}
  nullable    = false
  validation {
    condition     = length(setsubtract(keys(var.service), local.service_keys)) == 0
    error_message = "service accepts only these keys: ${join(", ", local.service_keys)}."
  }
}
