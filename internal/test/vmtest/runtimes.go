package main

import (
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

const (
	nodeSettings = "/etc/clusterd/nodeagent.hcl"
	aptGet       = "DEBIAN_FRONTEND=noninteractive apt-get -qq -y --no-install-recommends "
)

// setRuntime returns a command that changes the runtime in the settings of the node.
func setRuntime(kind string) string {
	return fmt.Sprintf(`sed -i '/^runtime /d' %[1]s && echo 'runtime = "%[2]s"' >>%[1]s`, nodeSettings, kind)
}

// restartWith changes the runtime of the node as the guide "Container runtimes" does, and waits for the first app.
func (s *suite) restartWith(kind string) error {
	_, err := s.run(setRuntime(kind) + " && systemctl stop nodeagent nodeagent-pods && systemctl start nodeagent")
	if err != nil {
		return err
	}

	s.check("the node reports the runtime "+kind, func() error {
		if err := s.checkNodeIsReady(); err != nil {
			return err
		}

		node, err := client.Of(s.cluster, api.Nodes).Get(s.ctx, "", "s1")
		if err == nil && node.Status.Runtime.Name != kind {
			err = fmt.Errorf("its runtime is %s", node.Status.Runtime)
		}

		return err
	})
	s.check("the image loads into "+kind, s.succeeds("clusterd image load nginx.tar"))
	s.check("the first app runs on "+kind, s.runs("default", "hello"))
	s.check("the first app serves on "+kind, s.serves)

	return nil
}

// survives checks that the containers of the first app keep running and serving during a script.
func (s *suite) survives(what, script string) error {
	return s.keepsContainers(what, s.succeeds(script))
}

// testCRI runs the node on Debian's containerd by CRI, with the cgroups of systemd.
func (s *suite) testCRI() error {
	if _, err := s.run(aptGet + "install /opt/containerd/*.deb && " + setRuntime("cri")); err != nil {
		return err
	}

	s.checkNow("setup merges its settings into those of Debian", s.prints(
		"nodeagent runtime setup --config "+nodeSettings+" --write && systemctl restart containerd && "+
			"ls /etc/containerd && containerd config dump",
		"config.toml.before-clusterd", "SystemdCgroup = true",
	)())

	if _, err := s.run("systemctl restart nodeagent || true"); err != nil {
		return err
	}

	s.check("the runtime does not change while pods run",
		s.prints("journalctl -u nodeagent -n 50", "cannot change from builtin to cri"))

	if err := s.restartWith("cri"); err != nil {
		return err
	}

	s.check("systemd has the cgroups of the containers",
		s.prints("cat /proc/$(pgrep -o -x nginx)/cgroup", ".slice/cri-containerd-"))
	s.check("exec works by CRI", s.prints("clusterd exec app/hello -- wget -qO- http://127.0.0.1/", answer))
	s.check("top works by CRI", s.prints("clusterd top pods", "hello-"))
	s.checkNetwork("by CRI")

	if err := s.survives("a restart of containerd", "systemctl restart containerd nodeagent"); err != nil {
		return err
	}

	if err := s.restartWith("builtin"); err != nil {
		return err
	}

	s.check("no sandbox is left", s.succeeds("! ctr -n k8s.io containers list -q | grep ."))

	_, err := s.run("mv /etc/containerd/config.toml{.before-clusterd,} && systemctl restart containerd")

	return err
}

// testDocker runs the node in the containerd of Debian's Docker, behind ufw. It removes both at the end.
func (s *suite) testDocker() error {
	if _, err := s.run(aptGet + "install /opt/docker/*.deb"); err != nil {
		return err
	}

	if err := s.restartWith("docker"); err != nil {
		return err
	}

	const dockerLife = "systemctl restart docker && docker system prune -af && systemctl restart containerd nodeagent"
	if err := s.survives("a restart and a prune of Docker", dockerLife); err != nil {
		return err
	}

	if err := s.testUFW(); err != nil {
		return err
	}

	if err := s.restartWith("builtin"); err != nil {
		return err
	}

	s.checkNow("no container is left in Docker", s.succeeds("! ctr -n clusterd containers list -q | grep .")())

	_, err := s.run("ufw disable && systemctl stop docker.socket docker containerd && " +
		aptGet + "purge ufw docker.io containerd")

	return err
}

// testUFW turns ufw on, and runs the commands that the node asks for.
func (s *suite) testUFW() error {
	if _, err := s.run("ufw allow 22/tcp && ufw allow 7443/tcp && ufw --force enable"); err != nil {
		return err
	}

	s.check(
		"the node names ufw",
		s.prints("clusterd describe node/s1", string(api.FirewallBlocking), "ufw route allow"),
	)
	s.checkNow("ufw accepts its commands",
		s.succeeds(`clusterd get node/s1 -o json | grep -oE 'ufw (route )?allow [^;"]*' | sh -e`)())
	s.check("the node is ready behind ufw", s.checkNodeIsReady)
	s.check("a pod reaches a service by its name behind ufw",
		s.prints("clusterd exec app/hello -- wget -qO- http://hello/", answer))
	s.check("a route answers behind ufw", s.prints(requestRoute(edgeAddress), answer))

	return nil
}
