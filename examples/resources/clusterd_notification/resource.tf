# Whoever may write the secret can redirect the messages, so only admins have a role here.
resource "clusterd_namespace" "hooks" {
  name = "hooks"
}

# After the apply: clusterd secret set chat url -n hooks
resource "clusterd_secret" "chat" {
  namespace = clusterd_namespace.hooks.name
  name      = "chat"
}

resource "clusterd_notification" "ops" {
  name = "ops"
  url  = { secret = { namespace = clusterd_secret.chat.namespace, name = clusterd_secret.chat.name } }
}
