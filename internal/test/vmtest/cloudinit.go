package main

import "errors"

// joinModule is the example of the guide machines.md, for one machine and without a cloud.
const joinModule = `
terraform {
  required_providers {
    clusterd = { source = "clusterd/clusterd" }
  }
}

resource "clusterd_join" "w1" {
  machine        = "w1"
  labels         = { zone = "a" }
  repository_url = "` + siteURL + `/apt"
  repository_key = filebase64("` + machineSite + `/clusterd.gpg")
  version        = "` + firstVersion + `"
}

resource "clusterd_node" "w1" {
  name     = clusterd_join.w1.machine
  labels   = { zone = "a" }
  timeouts = { create = "10m" }
}

output "user_data" {
  value     = clusterd_join.w1.user_data
  sensitive = true
}
`

// cloudSettings make cloud-init read its data from the disk, and leave alone what the test needs.
const cloudSettings = `
datasource_list: [NoCloud]
network: {config: disabled}
preserve_hostname: true
apt: {preserve_sources_list: true}
disable_root: false
ssh_deletekeys: false
ssh_genkeytypes: [ed25519]
locale: false
users: []
`

// seedUserData is a script that gives the user data to cloud-init. It removes the repository, which the user data
// must add again.
const seedUserData = `set -e
mkdir -p join /var/lib/cloud/seed/nocloud
cd join
cat >main.tf <<'END'` + joinModule + `END
cat >/etc/cloud/cloud.cfg.d/99_test.cfg <<'END'` + cloudSettings + `END
terraform init
terraform apply -auto-approve -target clusterd_join.w1
terraform output -raw user_data >/var/lib/cloud/seed/nocloud/user-data
echo 'instance-id: w1' >/var/lib/cloud/seed/nocloud/meta-data
rm /etc/apt/sources.list.d/clusterd.sources /usr/share/keyrings/clusterd.gpg /var/lib/apt/lists/*_*`

// testCloudInit boots with the user data of clusterd_join, and waits for the node with clusterd_node. It follows
// the removal, so the machine has no nodeagent.
func (s *suite) testCloudInit() error {
	if _, err := s.run(aptGet + "install clusterd /opt/cloud-init/*.deb"); err != nil {
		return err
	}

	if err := s.createCluster(); err != nil {
		return err
	}

	if _, err := s.run(seedUserData); err != nil {
		return err
	}

	if err := s.machine.reboot(s.ctx); err != nil {
		return err
	}

	if !s.check("cloud-init ends without an error", s.prints("cloud-init status --long", "status: done")) {
		return errors.New("see /var/log/cloud-init-output.log")
	}

	s.checkNow("cloud-init installs the requested version", s.prints("dpkg-query -W nodeagent", firstVersion)())
	s.checkNow("the apply ends with a ready node", s.succeeds(
		"terraform -chdir=join apply -auto-approve && clusterd get nodes | grep -w w1 | grep -w ready")())
	s.checkNow("the plan is empty after the token was used",
		s.prints("terraform -chdir=join plan -no-color", "No changes")())
	s.checkNow("no log has the join token", s.succeeds(`. /etc/clusterd/nodeagent.env &&
! { cat /var/log/cloud-init*.log; journalctl --boot; } | grep -F "$CLUSTERD_JOIN_TOKEN"`)())

	return nil
}
