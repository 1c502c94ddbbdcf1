package main

import (
	"errors"
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// keepsContainers calls do, which affects the agent, and checks that the containers of the
// first app keep running and serving.
func (s *suite) keepsContainers(what string, do func() error) error {
	s.check("the first app runs before "+what, s.runs("default", "hello"))

	before, err := s.listMainProcesses("hello")
	if err != nil {
		return err
	}

	err = s.keepsServing(what, func() error {
		if err := do(); err != nil {
			return err
		}

		s.check("the new agent starts",
			s.prints("journalctl _SYSTEMD_INVOCATION_ID=$(systemctl show -P InvocationID nodeagent)", "node started"))
		s.check("the node is ready after "+what, s.checkNodeIsReady)

		return nil
	})
	if err != nil {
		return err
	}

	s.check("the first app runs after "+what, s.runs("default", "hello"))

	after, err := s.listMainProcesses("hello")
	if err == nil && (after != before || before == "") {
		err = fmt.Errorf("before:\n%safter:\n%s", before, after)
	}

	s.checkNow("containers survive "+what, err)

	return nil
}

func (s *suite) testAgentRestart() error {
	err := s.keepsContainers("a restart of the agent", func() error {
		_, err := s.run("systemctl daemon-reload && systemctl restart nodeagent")
		return err
	})
	if err != nil {
		return err
	}

	log, err := s.run("journalctl -u nodeagent | grep left-over || true")
	if err == nil && log != "" {
		err = errors.New(lastLines(log))
	}

	s.checkNow("systemd finds no left-over processes", err)

	return nil
}

// testLateAddress checks that the agent can start before the machine has its address.
func (s *suite) testLateAddress() error {
	if _, err := s.run("ip addr del 10.0.0.1/24 dev eth0 && systemctl restart nodeagent"); err != nil {
		return err
	}

	s.check("the agent reports that it waits for its address",
		s.prints("journalctl -u nodeagent -n 20", "waiting for the node's address"))

	if _, err := s.run("ip addr add 10.0.0.1/24 dev eth0"); err != nil {
		return err
	}

	s.check("the agent starts when its address appears",
		s.succeeds("journalctl -u nodeagent -n 20 | sed '1,/waiting for the node/d' | grep 'node started'"))
	s.check("the node is ready again", s.checkNodeIsReady)

	return nil
}

// upgradeSystem is a script that installs the updates of a machine.
const upgradeSystem = "set -e; export DEBIAN_FRONTEND=noninteractive; " +
	"apt-get -qq update; apt-get -qq -y upgrade; apt-get -qq -y dist-upgrade"

// testUpgrade installs newer packages while the CPUs are busy.
func (s *suite) testUpgrade() error {
	if err := s.publish("1.0.1", s.machine.programs()); err != nil {
		return err
	}

	s.checkNow("the repository keeps the earlier version",
		s.prints("apt-get update -qq && apt-cache madison nodeagent", firstVersion, "1.0.1")())

	s.checkNow(
		"apt-get upgrade and dist-upgrade keep the version",
		s.prints(
			upgradeSystem+"; dpkg-query -W clusterd nodeagent",
			"clusterd\t"+firstVersion,
			"nodeagent\t"+firstVersion,
		)(),
	)

	return s.keepsContainers("an upgrade under load", func() error {
		_, err := s.run(`
for _ in $(seq $(nproc)); do (while :; do :; done) & done
trap 'kill $(jobs -p)' EXIT
DEBIAN_FRONTEND=noninteractive apt-get install -qq -y clusterd=1.0.1 nodeagent=1.0.1
sleep 10`) // so that the agent starts under load, too
		if err != nil {
			return err
		}

		s.checkNow("the new packages are installed",
			s.prints("dpkg-query -W clusterd nodeagent", "clusterd\t1.0.1", "nodeagent\t1.0.1")())

		return nil
	})
}

// signalLogDir is the directory on the machine where the pod of the reboot step records its signals.
const signalLogDir = "/var/log/stops"

func (s *suite) testReboot() error {
	defer s.checkEdgeIsConfined()
	return s.reboot()
}

// reboot checks that a reboot stops pods with their stop signals, and that they start again.
func (s *suite) reboot() error {
	recordSignals := func(container string) api.Container {
		c := shell(fmt.Sprintf(
			`for s in TERM QUIT USR1; do trap "echo %s $s >>/notes/log; exit" $s; done; while :; do sleep 0.2; done`,
			container,
		))
		c.Mounts = map[string]api.Mount{"/notes": {Host: signalLogDir}}

		return c
	}

	if _, err := s.run("mkdir -p " + signalLogDir + " && rm -f " + signalLogDir + "/log"); err != nil {
		return err
	}

	err := put(s, api.Namespaces, &api.Namespace{
		Meta: api.Meta{Name: "stops"},
		Spec: api.NamespaceSpec{Allow: &api.Allow{HostPaths: []string{signalLogDir}}},
	})
	if err != nil {
		return err
	}

	err = s.putApp("stops", "declared", api.AppSpec{
		PodTemplate: api.PodTemplate{
			Container: recordSignals("main"),
			Sidecars:  map[string]api.Container{"sidecar": recordSignals("sidecar")},
			Stop:      &api.Stop{Signal: "SIGUSR1", GracePeriod: "60s"},
		},
	})
	if err != nil {
		return err
	}

	s.check("an app with a stop signal runs", s.runs("stops", "declared"))

	edgeHasStopped, err := s.watchEdgeAtShutdown()
	if err != nil {
		return err
	}

	if err := s.machine.reboot(s.ctx); err != nil {
		return err
	}

	// The sidecar stops after the main container, with the stop signal of its image.
	log, err := s.run("cat " + signalLogDir + "/log")
	if err == nil && log != "main USR1\nsidecar QUIT\n" {
		err = fmt.Errorf("the containers were stopped with %q", log)
	}

	s.checkNow("a reboot stops pods with their stop signals", err)
	s.checkNow("a reboot stops the edge before the network", edgeHasStopped())

	s.check("the node is ready after a reboot", s.checkNodeIsReady)
	s.check("the first app runs after a reboot", s.runs("default", "hello"))
	s.check("the first app serves after a reboot", s.serves)
	s.check("the app with a stop signal runs after a reboot", s.runs("stops", "declared"))
	s.checkNetwork("after a reboot")

	_, err = s.run("clusterd delete namespace stops --force")

	return err
}

// testPowerCut checks that everything starts again after a power failure. The server starts late.
func (s *suite) testPowerCut() error {
	// An earlier step has saved the firewall to /etc/nftables.conf, which the boot loads. This service is newer, so its
	// address shows whether the agent has replaced those rules.
	newer := api.ServiceSpec{App: "hello", IP: "10.96.0.83", Ports: map[string]api.ServicePort{"http": {Port: 80}}}

	err := put(s, api.Services, &api.Service{Meta: api.Meta{Namespace: "default", Name: "newer"}, Spec: newer})
	if err != nil {
		return err
	}

	s.check("the node saves a service that the saved firewall lacks",
		s.succeeds("grep -qF "+newer.IP+" /var/lib/clusterd/agent/services.json"))

	if _, err := s.run("systemctl disable clusterd && sync"); err != nil {
		return err
	}

	s.machine.cutPower()

	if err := s.machine.boot(s.ctx); err != nil {
		return err
	}

	s.check("the node replaces the saved firewall without a server", s.prints("nft list table ip clusterd", newer.IP))

	// With --no-fail, curl accepts an HTTP error. Only the TLS handshake matters here.
	s.check("the edge has its certificate without a server", s.succeeds(requestRoute(edgeAddress)+" --no-fail"))

	if _, err := s.run("systemctl enable --now clusterd"); err != nil {
		return err
	}

	s.check("the node is ready after a power cut", s.checkNodeIsReady)
	s.check("the first app runs after a power cut", s.runs("default", "hello"))
	s.check("the first app serves after a power cut", s.serves)
	s.checkNetwork("after a power cut")
	s.check("events report the power cut", s.prints(
		"for pod in $(clusterd get pods | awk '/^hello/ { print $1 }'); do clusterd events pod/$pod; done",
		"lost power",
	))

	return nil
}

// testRemoval removes the packages while pods run.
func (s *suite) testRemoval() error {
	s.check("the first app runs before the removal", s.runs("default", "hello"))

	// Containers keep running without the agent. The package must stop them in this case, too.
	if _, err := s.run("systemctl stop nodeagent"); err != nil {
		return err
	}

	s.checkNow("the packages can be removed from a machine with running pods", s.follow("Uninstall"))
	s.checkNow("no container is left", s.succeeds("! pgrep -a 'nginx|clusterd-shim|clusterd-keeper|containerd'")())
	s.checkNow("no edge or cgroup is left", s.succeeds("! pgrep -a nodeagent && ! ls /sys/fs/cgroup/clusterd/s1")())
	s.checkNow("no external address is left",
		s.succeeds("! ip address | grep -F -e "+edgeAddress+" -e "+serviceAddress)())
	s.checkNow("no firewall table is left", s.succeeds("! nft list tables | grep clusterd")())
	s.checkNow("no route, link or mount is left", s.succeeds(
		"! { ip route; ip -6 route; ip -brief link; findmnt -rn; } | grep -E '10\\.(244|96)\\.|fd00:c1:|clusterd'",
	)())
	s.checkNow("no key or secret is left",
		s.succeeds("! find /var/lib/clusterd /etc/clusterd -type f 2>/dev/null | grep .")())

	return nil
}
