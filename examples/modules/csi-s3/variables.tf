variable "bucket" {
  description = "Bucket in which each volume gets a directory. It is created if it does not exist."
  type        = string
}

variable "secret" {
  description = "Name of the secret with the keys of the bucket, in the namespace of the driver."
  type        = string
  default     = "s3"
}

variable "name" {
  description = "Name of the driver, and of its app."
  type        = string
  default     = "s3"
}

variable "namespace" {
  description = "Namespace to create."
  type        = string
  default     = "csi-s3"
}

variable "image" {
  description = "Image of k8s-csi-s3. A change replaces all pods that use its volumes."
  type        = string
  default     = "cr.yandex/crp9ftr22d26age3hulg/csi-s3:0.43.7"
}

variable "cache_seconds" {
  description = "How long a node may show the previous size and owner of a file that another node has changed."
  type        = number
  default     = 5
}

variable "cpu" {
  description = "CPU reserved on each node."
  type        = string
  default     = "50m"
}

variable "memory" {
  description = "Memory reserved on each node, for the driver and one s3fs for each mounted volume."
  type        = string
  default     = "512Mi"
}
