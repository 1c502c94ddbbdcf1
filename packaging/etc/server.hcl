# Settings of `clusterd server`. Each setting is also a flag (see clusterd server --help)
# and an environment variable, for example CLUSTERD_ADVERTISE in server.env. Flags override
# environment variables, which override this file. Lines that are commented out show the
# default, or an example if there is no default.

#data_dir = "/var/lib/clusterd/server"

# Default: the host name and the first address of the machine.
#name      = "s1"
#advertise = "10.0.0.1"

# Name of the cluster that users see. Set the same on all servers.
#cluster = "prod"

# Addresses or DNS names of servers: to join the cluster, and to find it at new addresses.
# The join token is CLUSTERD_JOIN_TOKEN in server.env, or in a file. Only the first start uses it.
#join       = ["10.0.0.1"]
#token_file = "/etc/clusterd/join-token"

#listen = ":7443"
#peer   = "7444"
#gossip = ":7946"

# External etcd that stores the cluster's state instead of the embedded one.
#etcd_endpoints     = ["https://10.0.0.11:2379", "https://10.0.0.12:2379"]
#etcd_prefix        = "/clusterd"
#etcd_ca_file       = "/etc/clusterd/etcd-ca.crt"
#etcd_cert_file     = "/etc/clusterd/etcd-client.crt"
#etcd_key_file      = "/etc/clusterd/etcd-client.key"
#etcd_username      = "clusterd"
#etcd_password_file = "/etc/clusterd/etcd-password"

# Additional names and addresses of the API.
#host = ["clusterd.example.com"]

# Networks of pods and services. They cannot be changed after the first start.
#pods     = "10.244.0.0/16"
#services = "10.96.0.0/16"

#lease = "20s"

# Issuer of the pods' identity tokens: the URL at which clouds find the cluster's public keys.
# Set the same on all servers.
#issuer = "https://id.example.com"

# Mirrors, certificates and other settings for registries, in the format of containerd's
# certs.d. Servers resolve tags with them. Copy them from the nodes.
#registries_dir = "/etc/clusterd/registries"

# Snapshots of the cluster, in the directory snapshots of data_dir; "off" saves none.
#snapshot_schedule   = "@hourly"
#snapshot_keep_last  = 6
#snapshot_keep_daily = 7

# A restic repository that gets them, too. Set the same on all servers. The file has
# RESTIC_PASSWORD and the credentials. Keep a copy of it outside the cluster.
#snapshot_to          = "s3:https://s3.example.com/backups/cluster"
#snapshot_secret_file = "/etc/clusterd/snapshot.env"

# Audit log with one JSON object per line; "off" disables it.
#audit_log = "/var/lib/clusterd/server/audit.log"

#log_level  = "info"
#log_format = "text"
