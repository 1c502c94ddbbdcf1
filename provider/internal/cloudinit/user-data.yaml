#cloud-config
write_files:
  - path: /usr/share/keyrings/clusterd.gpg
    permissions: "0644"
    encoding: b64
    content: "{{.Key}}"
  - path: /etc/apt/sources.list.d/clusterd.sources
    permissions: "0644"
    content: |
      Types: deb
      URIs: {{.URL}}
      Suites: stable
      Components: main
      Signed-By: /usr/share/keyrings/clusterd.gpg
  - path: /etc/clusterd/nodeagent.hcl
    permissions: "0644"
    content: |
      name   = "{{.Machine}}"
      server = "{{.Servers}}"
  - path: /etc/clusterd/nodeagent.env
    permissions: "0600"
    content: |
      CLUSTERD_JOIN_TOKEN={{.Token}}
runcmd:
  - - sh
    - -ec
    - |
      export DEBIAN_FRONTEND=noninteractive
      # At the first boot, the network may be late, and other programs may hold the locks of apt.
      for attempt in $(seq 30); do
        apt-get update || true
        if apt-get install -y -o Dpkg::Options::=--force-confold nodeagent={{.Version}}; then
          exec systemctl enable --now nodeagent
        fi
        echo "clusterd: attempt $attempt of 30 to install nodeagent failed" >&2
        sleep 10
      done
      exit 1
