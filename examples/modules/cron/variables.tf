variable "namespace" {
  description = "Namespace of the team. Default: the provider's."
  type        = string
  default     = null
}

variable "name" {
  description = "Name of the job."
  type        = string
  nullable    = false
}

variable "image" {
  description = "Image with a fixed tag."
  type        = string
  nullable    = false
  validation {
    condition     = provider::clusterd::parse_image(var.image).tag != "latest"
    error_message = "Use a fixed tag. The content of latest changes."
  }
}

variable "command" {
  description = "Replaces the image's entrypoint."
  type        = list(string)
  default     = null
}

variable "args" {
  description = "Replaces the image's default arguments."
  type        = list(string)
  default     = null
}

variable "schedule" {
  description = "Schedule in cron format: minute, hour, day of month, month, day of week."
  type        = string
  nullable    = false
  validation {
    condition     = length(split(" ", var.schedule)) == 5
    error_message = "schedule must have five fields, such as 15 2 * * *."
  }
  validation {
    condition     = !startswith(var.schedule, "* ")
    error_message = "For a job that runs every minute, use the module worker."
  }
}

variable "time_zone" {
  description = "Time zone of the schedule."
  type        = string
  default     = "UTC"
  nullable    = false
}

variable "retries" {
  description = "How often a failed run is retried."
  type        = number
  default     = 2
  nullable    = false
}

variable "deadline" {
  description = "Maximum duration of a run."
  type        = string
  default     = "30m"
  nullable    = false
}

variable "cpu" {
  description = "CPU reserved for a run."
  type        = string
  default     = "100m"
  nullable    = false
}

variable "memory" {
  description = "Memory reserved for a run, which is also its limit."
  type        = string
  default     = "128Mi"
  nullable    = false
}

variable "env" {
  description = "Environment variables."
  type        = map(string)
  default     = {}
  nullable    = false
}

variable "secrets" {
  description = "Environment variables from secrets: NAME = \"secret/key\"."
  type        = map(string)
  default     = {}
  nullable    = false
}

variable "configs" {
  description = "Environment variables from configs: NAME = \"config/key\"."
  type        = map(string)
  default     = {}
  nullable    = false
}

variable "files" {
  description = "Files by absolute path. Each has content, or the key of a config or secret as name/key."
  type = map(object({
    content = optional(string)
    config  = optional(string)
    secret  = optional(string)
    mode    = optional(string)
  }))
  default  = {}
  nullable = false
}

variable "mounts" {
  description = "Storage by absolute path: an existing volume, or scratch space of a size."
  type = map(object({
    volume    = optional(string)
    scratch   = optional(string)
    memory    = optional(bool)
    read_only = optional(bool)
    owner     = optional(string)
    mode      = optional(string)
  }))
  default  = {}
  nullable = false
}

variable "pull_auth" {
  description = "Secret with username and password of the registry. Default: none."
  type        = string
  default     = null
}

variable "access" {
  description = "Access rules: the peers that may connect (from), and those that the pods may connect to (to). Default: the namespace's."
  type = object({
    from = optional(list(string))
    to   = optional(list(string))
  })
  default = null
}
