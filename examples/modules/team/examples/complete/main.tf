# The template for the previews of a team. It needs the role admin.
module "shop_pr" {
  source = "../.."

  name        = "shop-pr"
  labels      = { team = "shop" }
  description = "Previews of the shop, on call: shop@example.com"
  quota       = { cpu = "2", memory = "2Gi" }
  previews    = { max = 20, expires_after = "7d" }
}
