# The package clusterd. packaging/build adds the fields of common.yaml, and sets the variables.
name: clusterd
description: |
  container orchestrator for teams whose tool is Terraform
  The control plane with an embedded store, and the CLI. Configure it in
  /etc/clusterd/server.hcl, then: systemctl enable --now clusterd
depends: [systemd]
# clusterd upgrade sees only our repository, so a new dependency would stop it on each machine that lacks one.
recommends: [ca-certificates, restic]

contents:
  - src: ${PROGRAMS}/clusterd
    dst: /usr/bin/clusterd
    expand: true
    file_info: { mode: 0755 }
  - src: systemd/clusterd*
    dst: /usr/lib/systemd/system/
    file_info: { mode: 0644 }
  - src: clusterd.sysusers
    dst: /usr/lib/sysusers.d/clusterd.conf
    file_info: { mode: 0644 }
  - src: etc/server.hcl
    dst: /etc/clusterd/server.hcl
    type: config
    file_info: { mode: 0644 }
  - src: etc/server.env
    dst: /etc/clusterd/server.env
    type: config
    file_info: { mode: 0600 }
  # Not of the type config: dpkg would keep an edited or obsolete pin, which names another version. See decision 99.
  - src: ${GENERATED}/clusterd.pref
    dst: /etc/apt/preferences.d/clusterd.pref
    expand: true
    file_info: { mode: 0644 }
  - src: ../LICENSE
    dst: /usr/share/doc/clusterd/copyright
    file_info: { mode: 0644 }
  - src: ${GENERATED}/clusterd.txt
    dst: /usr/share/doc/clusterd/notices/clusterd.txt
    expand: true
    file_info: { mode: 0644 }

scripts:
  postinstall: debian/clusterd/postinst
  preremove: debian/clusterd/prerm
  postremove: debian/clusterd/postrm
