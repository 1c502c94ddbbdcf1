variable "name" {
  description = "Name of the app."
  type        = string
  nullable    = false
}

variable "replicas" {
  description = "Number of pods. Ignored if scale is set."
  type        = number
  default     = 1
  nullable    = false
}

variable "scale" {
  description = "Autoscaling by CPU usage, instead of replicas."
  type = object({
    min = optional(number, 1)
    max = number
    cpu = optional(number, 70)
  })
  default = null
}

variable "finish_within" {
  description = "How long a stopping pod may continue its work."
  type        = string
  default     = "30s"
  nullable    = false
}

variable "overlap" {
  description = "Whether old and new pods may run at the same time during an update."
  type        = bool
  default     = true
  nullable    = false
}
