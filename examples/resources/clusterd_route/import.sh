# namespace/name
terraform import clusterd_route.blog default/blog
