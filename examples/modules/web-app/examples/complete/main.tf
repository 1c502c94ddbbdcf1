# A web app with a metrics port, a spread over zones, a canary and a redirect. Its namespace must allow the host.
module "web" {
  source = "../.."

  name      = "web"
  labels    = { team = "shop" }
  image     = "registry.example.com/shop/web:2.4.1"
  hosts     = ["shop.example.com"]
  node_port = 30443
  ports     = { metrics = 9102 }
  placement = { spread = "zone" }
  update    = { canary = 1, auto_promote = "5m" }
  stop      = { grace_period = "1m" }
  init      = [{ name = "assets", command = ["/web", "check-assets"] }]
  sidecars  = { proxy = { image = "registry.example.com/proxy:1.0" } }
  service   = { aliases = ["storefront"], ports = { metrics = { port = 9102 } } }
  route     = { paths = { "/sale" = { redirect = { path = "/offers" } } } }
}
