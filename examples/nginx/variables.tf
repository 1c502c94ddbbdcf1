variable "image" {
  description = "Image to run. The demo loads nginx:1.0 and nginx:2.0, which have different pages."
  type        = string
  default     = "nginx:1.0"
}

variable "replicas" {
  description = "Number of pods."
  type        = number
  default     = 3
}

variable "env" {
  description = "Environment variables of the container. A change starts a rolling update."
  type        = map(string)
  default     = {}
}

variable "node_port" {
  description = "Port of the service on every node."
  type        = number
  default     = 30080
}

variable "host" {
  description = "Host name at which the app answers HTTPS requests."
  type        = string
  default     = "web.test"
}

variable "broken" {
  description = "Releases a mistake: the health check passes, and visitors get 500."
  type        = bool
  default     = false
}

locals {
  broken_config = <<-EOT
    events {}
    http {
      access_log /dev/stdout;
      server {
        location = /healthz { access_log off; return 200; }
        location / { return 500; }
      }
    }
  EOT
}
