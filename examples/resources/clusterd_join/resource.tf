resource "clusterd_join" "w9" {
  machine        = "w9"
  labels         = { zone = "a" }
  repository_url = "https://releases.example.com/apt"
  repository_key = filebase64("clusterd.gpg")
}

# Pass this to user_data of the machine, such as an hcloud_server or an aws_instance.
output "user_data" {
  value     = clusterd_join.w9.user_data
  sensitive = true
}
