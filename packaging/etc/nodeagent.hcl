# Settings of `nodeagent run`. Each setting is also a flag (see nodeagent run --help) and
# an environment variable, for example CLUSTERD_ADDRESS in nodeagent.env. Flags override
# environment variables, which override this file. Lines that are commented out show the
# default, or an example if there is no default.

# Addresses or DNS names of servers, separated by commas: to join the cluster, and to find it
# at new addresses. The join token is CLUSTERD_JOIN_TOKEN in nodeagent.env, or in a file.
#server     = "10.0.0.1:7443"
#token_file = "/etc/clusterd/join-token"

# Default: the host name of the machine, and its address on the route to the server.
#name    = "w1"
#address = "10.0.0.11"

# Instead of name, for a machine of a node pool: the name of the pool. The node gets a random suffix.
#name_prefix = "web"

# For servers and nodes that cannot reach that address, such as those in another cloud.
#public_address = "203.0.113.11"

# Machines outside the cluster that may connect to pods and virtual IPs through this node, and
# use it as a router. Others reach pods only through routes, node ports and external addresses.
#routed_networks = ["10.0.5.0/24"]

# On a machine with Docker, add rules to the iptables chain FORWARD that accept packets from
# and to pods. Docker may drop them otherwise.
#docker_rules = true

# Labels of the node when it joins the cluster.
#labels = { zone = "a", disk = "ssd" }

# Resources that pods can request: a quantity, or a share of the machine.
#allocatable_cpu    = "100%"
#allocatable_memory = "90%"

# Space for the files that containers write outside their mounts: a quantity, or a share of
# the disk. It is allocated at each boot, and takes at most half of the free space.
#writable_layers_size = "10%"

# Announce when the node stops, even for a restart, so that its pods are replaced at once.
#leave = false

# Mirrors, certificates and other settings for registries, in the format of containerd's
# certs.d. Changes apply to the next pull.
#registries_dir = "/etc/clusterd/registries"

# The CDI files of GPUs and other devices that pods can request. Changes apply within seconds.
#cdi_dirs = ["/etc/cdi", "/var/run/cdi"]

# What runs the containers: builtin, containerd, docker or cri. By default, its socket is looked
# for at the usual paths. For cri, run: nodeagent runtime setup --config /etc/clusterd/nodeagent.hcl
#runtime         = "builtin"
#runtime_address = "/run/containerd/containerd.sock"

#data_dir    = "/var/lib/clusterd/agent"
#run_dir     = "/run/clusterd/agent"
#cgroup      = "/clusterd/w1"
#shim        = "/usr/bin/clusterd-shim"
#gossip_port = 7947

#log_level  = "info"
#log_format = "text"
