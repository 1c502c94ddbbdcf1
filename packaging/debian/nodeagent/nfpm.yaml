# The package nodeagent. packaging/build adds the fields of common.yaml, and sets the variables.
name: nodeagent
description: |
  makes a machine a node of a clusterd cluster
  The node agent with embedded containerd, its shim and runc. Configure it in
  /etc/clusterd/nodeagent.hcl, then: systemctl enable --now nodeagent
depends: [systemd, e2fsprogs]
# clusterd upgrade sees only our repository, so a new dependency would stop it on each machine that lacks one.
recommends: [ca-certificates, apparmor, restic (>= 0.14)]

contents:
  - src: ${PROGRAMS}/nodeagent
    dst: /usr/bin/nodeagent
    expand: true
    file_info: { mode: 0755 }
  - src: ${PROGRAMS}/clusterd-{shim,init,keeper,runc}
    dst: /usr/bin/
    expand: true
    file_info: { mode: 0755 }
  - src: systemd/nodeagent*
    dst: /usr/lib/systemd/system/
    file_info: { mode: 0644 }
  - src: systemd/pods.conf
    dst: /usr/lib/systemd/system/clusterd.slice.d/pods.conf
    file_info: { mode: 0644 }
  - src: systemd/pods.conf
    dst: /usr/lib/systemd/system/clusterd-.slice.d/pods.conf
    file_info: { mode: 0644 }
  - src: etc/nodeagent.hcl
    dst: /etc/clusterd/nodeagent.hcl
    type: config
    file_info: { mode: 0644 }
  - src: etc/nodeagent.env
    dst: /etc/clusterd/nodeagent.env
    type: config
    file_info: { mode: 0600 }
  # Not of the type config: dpkg would keep an edited or obsolete pin, which names another version. See decision 99.
  - src: ${GENERATED}/nodeagent.pref
    dst: /etc/apt/preferences.d/nodeagent.pref
    expand: true
    file_info: { mode: 0644 }
  - src: ../LICENSE
    dst: /usr/share/doc/nodeagent/copyright
    file_info: { mode: 0644 }
  - src: runc/copyright
    dst: /usr/share/doc/nodeagent/copyright.runc
    file_info: { mode: 0644 }
  - src: ${GENERATED}/{nodeagent,clusterd-*}.txt
    dst: /usr/share/doc/nodeagent/notices/
    expand: true
    file_info: { mode: 0644 }

scripts:
  postinstall: debian/nodeagent/postinst
  preremove: debian/nodeagent/prerm
  postremove: debian/nodeagent/postrm
