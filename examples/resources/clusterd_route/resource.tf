resource "clusterd_app" "blog" {
  name   = "blog"
  image  = "nginx:1.27"
  ports  = { http = 80 }
  health = { http = "/" }
}

resource "clusterd_service" "blog" {
  name  = "blog"
  app   = clusterd_app.blog.name
  ports = { http = { port = 80 } }
}

# HTTPS with an automatic certificate. Requests without TLS are redirected.
resource "clusterd_route" "blog" {
  name    = "blog"
  hosts   = ["blog.example.com"]
  service = clusterd_service.blog.name

  defaults = { response_headers = { set = { X-Frame-Options = "deny" } } }

  paths = {
    "/admin" = { allow = ["10.0.0.0/8"] }
    "/login" = { rate_limit = "10/m" }
    "/media" = { body = { max = "50Mi", buffer = true } }
    "/posts" = { compress = true }
    "/rss"   = { redirect = { path = "/feed.xml", status = 301 } }
    "/shop"  = { respond = { status = 503, body = "The shop opens in May." } }

    archive = { pattern = "^/([0-9]{4})/([a-z-]+)$", redirect = { path = "/posts/$2" } }
  }
}

output "url" {
  value = clusterd_route.blog.url
}
