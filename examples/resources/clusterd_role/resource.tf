# A role has only the permissions of its rules. You can only grant permissions that you
# have. For deployments, use the built-in role deployer.
resource "clusterd_role" "on_call" {
  name        = "on-call"
  description = "Can inspect and restart the shop, and so read its secrets."
  rules = {
    restart = {
      namespaces = ["shop"]
      kinds      = ["apps", "jobs"]
      verbs      = ["read", "write"]
    }
    look = {
      namespaces = ["shop"]
      kinds      = ["pods", "services", "endpoints", "events", "namespaces"] # only its own namespace
      verbs      = ["read", "logs"]
    }
    # Rules for kinds without a namespace, such as nodes, have no namespaces.
    nodes = {
      kinds = ["nodes"]
      verbs = ["read"]
    }
  }
}
