# After: clusterd image load --from-docker api
data "clusterd_image" "api" {
  name = "api"
}

# Use it as the image of an app or job.
output "api_image" {
  value = data.clusterd_image.api.reference
}
