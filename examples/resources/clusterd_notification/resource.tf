variable "chat_url" {
  type      = string
  ephemeral = true
  default   = "https://chat.example.com/hooks/replace-this"
}

# Whoever may write the secret can redirect the messages, so only admins have a role here.
resource "clusterd_namespace" "hooks" {
  name = "hooks"
}

resource "clusterd_secret" "chat" {
  namespace = clusterd_namespace.hooks.name
  name      = "chat"
  data_wo   = { url = var.chat_url }
}

resource "clusterd_notification" "ops" {
  name = "ops"
  url  = { secret = clusterd_secret.chat.id } # hooks/chat
}
