package main

import (
	"fmt"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

const (
	nodeSettings = "/etc/clusterd/nodeagent.hcl"
	aptGet       = "DEBIAN_FRONTEND=noninteractive apt-get -qq -y --no-install-recommends "
)

// installRuntime installs the packages in /opt/NAME. The daemons of clusterd have a high CPU weight and keep an
// emulated CPU busy, so the runtime and the services that the checks need get the same weight.
func (s *suite) installRuntime(name string) error {
	_, err := s.run(`set -e
for dir in /etc/systemd/system/{containerd,docker,dbus,ssh}.service.d; do
	mkdir -p $dir && printf '[Service]\nCPUWeight=1000\n' >$dir/weight.conf
done
systemctl daemon-reload
` + aptGet + "install /opt/" + name + "/*.deb")

	return err
}

// followRuntimes executes a section of the guide "Container runtimes" on the only node of the cluster, which
// cannot be drained. The node keeps its other settings.
func (s *suite) followRuntimes(section string) error {
	others, err := s.run("grep -vE '^(#|runtime )' " + nodeSettings)
	if err != nil {
		return err
	}

	const header = "# " + nodeSettings + "\n"

	// Each pair is a text of the guide and its replacement.
	return s.followGuide("container-runtimes.md", section,
		header, header+others,
		"clusterd node drain w1 --volumes wait\n", "",
		"clusterd node undrain w1\n", "",
		"restart crio", "restart containerd")
}

// changeRuntime changes the runtime of the node as the guide does, and waits for the first app.
func (s *suite) changeRuntime(kind string) error {
	_, err := s.run(fmt.Sprintf(`sed -i '/^runtime /d' %[1]s && echo 'runtime = "%[2]s"' >>%[1]s`, nodeSettings, kind))
	if err != nil {
		return err
	}

	if err := s.followRuntimes("Change the runtime"); err != nil {
		return err
	}

	if !s.check("the node is ready with the runtime "+kind, func() error { return s.checkRuntime(kind) }) {
		return fmt.Errorf("the other checks need the runtime %s", kind)
	}

	s.check("the image loads into "+kind, s.succeeds("clusterd image load -A nginx.tar"))
	s.check("the first app runs on "+kind, s.runs("default", "hello"))
	s.check("the first app serves on "+kind, s.serves)

	return nil
}

// checkRuntime returns nil if the node is ready, and reports a runtime.
func (s *suite) checkRuntime(kind string) error {
	if err := s.checkNodeIsReady(); err != nil {
		return err
	}

	node, err := client.Of(s.cluster, api.Nodes).Get(s.ctx, "", "s1")
	if err == nil && node.Status.Runtime.Name != kind {
		err = fmt.Errorf("its runtime is %s", node.Status.Runtime)
	}

	return err
}

// testPods checks the effects of a pod's settings, which each runtime brings about in its own way. The pod must
// also survive a script that restarts the daemons.
func (s *suite) testPods(kind, restart string) error {
	pod, err := s.startHeldPod(kind)
	if err != nil {
		return err
	}

	const inside = "clusterd exec app/held -- "

	process := fmt.Sprint("/proc/", pod.Status.Containers[api.MainContainer].PID)
	hasLimits := s.prints(
		"cd /sys/fs/cgroup$(cut -d: -f3 "+process+"/cgroup) && echo container $(cat cpu.max cpu.weight memory.max pids.max), "+
			"pod $(cat ../cpu.weight ../memory.max), all $(cat ../../cpu.weight), "+
			"unlimited $(cat ../../memory.max ../../pids.max | grep -c max).",
		"container 20000 100000 15 67108864 20, pod 15 67108864, all 200, unlimited 0.",
	)

	s.checkNow("the cgroups have the limits on "+kind, hasLimits())
	s.checkNow("the container is confined on "+kind, s.prints(
		"cd "+process+" && cat attr/current status && test $(cat oom_score_adj) -gt 0",
		"clusterd-default (enforce)", "Seccomp:\t2", "NoNewPrivs:\t1")())
	s.check("exec sees the volume and its own cgroup on "+kind,
		s.prints(inside+"cat /data/note /sys/fs/cgroup/memory.max", "on "+kind+"\n67108864"))
	s.check("top shows the usage on "+kind, s.succeeds(`clusterd top pods | grep -E ' hello-.* [1-9][0-9.]*Mi '`))

	if err := s.keepsContainers("restarts on "+kind, s.succeeds("systemctl daemon-reload && "+restart)); err != nil {
		return err
	}

	s.checkNow("the limits survive a reload of systemd on "+kind, hasLimits())
	s.check("logs continue after the restarts on "+kind,
		s.prints(inside+"sh -c 'echo after >/proc/1/fd/1' && clusterd logs app/held", "before\n", "after\n"))
	s.checkNow("systemd finds no left-over processes of the agent on "+kind,
		s.succeeds("! journalctl -b -u nodeagent | grep left-over")())

	if _, err := s.run("clusterd delete app/held && clusterd delete volume/held"); err != nil {
		return err
	}

	// Names of systemd slices have underscores for the dashes of the UID. The dots match both.
	s.check("a deleted pod leaves no unit, cgroup or mount on "+kind, s.succeeds(
		"! { systemctl list-units --all; find /sys/fs/cgroup /run/systemd -type d; findmnt -rn; } | grep "+
			strings.ReplaceAll(pod.Meta.UID, "-", ".")))

	return s.testOutOfMemory(kind)
}

// startHeldPod starts the app held, which has limits and a volume, and returns its pod.
func (s *suite) startHeldPod(kind string) (*api.Pod, error) {
	err := put(s, api.Volumes, &api.Volume{
		Meta: api.Meta{Namespace: "default", Name: "held"},
		Spec: api.VolumeSpec{Size: "32Mi", DeletionProtection: new(false)},
	})
	if err != nil {
		return nil, err
	}

	held := shell("echo before; echo on " + kind + " >/data/note; exec sleep 100000")
	held.CPU = "150m"
	held.Memory = "64Mi"
	held.Limits = &api.Limits{CPU: "200m", PIDs: new(20)}
	held.Mounts = map[string]api.Mount{"/data": {Volume: "held"}}

	template := api.PodTemplate{Container: held, Stop: &api.Stop{GracePeriod: "1s"}}
	if err := s.putApp("default", "held", api.AppSpec{PodTemplate: template}); err != nil {
		return nil, err
	}

	s.check("a pod with limits and a volume runs on "+kind, s.runs("default", "held"))

	pods, err := s.listReadyPods("default", "held")
	if err != nil {
		return nil, err
	}

	return pods[0], nil
}

// testOutOfMemory checks that an OOM kill is reported. The container runs out of memory only in its first run, because
// the report of a later kill could hide that the node has missed the first.
func (s *suite) testOutOfMemory(kind string) error {
	greedy := shell("[ ! -e /state/ran ] || exec sleep 100000; touch /state/ran; exec tail /dev/zero")
	greedy.Memory = "32Mi"
	greedy.Mounts = map[string]api.Mount{"/state": {Scratch: "4Mi"}}

	template := api.PodTemplate{Container: greedy, Stop: &api.Stop{GracePeriod: "1s"}}
	if err := s.putApp("default", "greedy", api.AppSpec{PodTemplate: template}); err != nil {
		return err
	}

	s.check("an out-of-memory kill is reported on "+kind, func() error {
		pods, err := s.listReadyPods("default", "greedy")
		if err != nil {
			return err
		}

		if exit := pods[0].Status.Containers[api.MainContainer].Last; exit == nil || !exit.OOM {
			return fmt.Errorf("its last exit is %+v", exit)
		}

		return nil
	})

	_, err := s.run("clusterd delete app/greedy")

	return err
}

// testCRI runs the node on Debian's containerd by CRI, with the cgroups of systemd.
func (s *suite) testCRI() error {
	if err := s.installRuntime("containerd"); err != nil {
		return err
	}

	// This section sets runtime = "cri" and restarts the agent without stopping the pods, so the agent must refuse.
	if err := s.followRuntimes("CRI"); err != nil {
		return err
	}

	s.checkNow("setup merges its settings into those of Debian",
		s.prints("containerd config dump", "SystemdCgroup = true", "/var/lib/containerd/opt")())
	s.check("the runtime does not change while pods run",
		s.prints("journalctl -u nodeagent -n 50", "cannot change from builtin to cri"))

	if err := s.changeRuntime("cri"); err != nil {
		return err
	}

	s.checkNow("systemd has the cgroups of the containers",
		s.prints("cat /proc/$(pgrep -ox nginx)/cgroup", "0::/clusterd.slice/", ".slice/cri-containerd-")())

	if err := s.testPods("cri", "systemctl restart containerd nodeagent"); err != nil {
		return err
	}

	if err := s.reboot(); err != nil {
		return err
	}

	return s.leaveCRI()
}

// leaveCRI checks what stopped pods and a removed package leave behind. It then restores the built-in runtime.
func (s *suite) leaveCRI() error {
	// The supervisor may be exiting when systemctl stops the second unit. A frozen agent makes sure of that.
	s.checkNow("stopped pods leave no sandbox, process, unit or mount", s.succeeds(`set -e
pkill -STOP -fx '/usr/bin/nodeagent agent'
systemctl stop --no-block nodeagent
timeout 60 sh -c 'while systemctl -q is-active nodeagent; do sleep 0.1; done'
systemctl stop nodeagent nodeagent-pods
! {
	ctr -n k8s.io containers list -q
	pgrep -a 'pause|clusterd-keeper|containerd-shim'
	systemctl list-units --all --no-legend 'cri-containerd-*' 'clusterd-s1-pods-*'
	findmnt -rn | grep -E 'containerd/io|netns/cni'
} | grep .`)())
	s.checkNow("the removal of the package leaves no image or slice", s.succeeds("set -e\n"+aptGet+`remove nodeagent
! {
	ctr -n k8s.io images list -q | grep /images:
	systemctl list-units --all --no-legend 'clusterd*.slice'
} | grep .`)())

	if err := s.followRuntimes("Undo the settings for CRI"); err != nil {
		return err
	}

	// clusterd upgrade has its own index, so that of the machine lacks the installed version.
	if _, err := s.run("apt-get update -qq"); err != nil {
		return err
	}

	const likeServer = "nodeagent=$(dpkg-query -W -f '${Version}' clusterd)"
	if _, err := s.run(aptGet + "install " + likeServer + " && systemctl enable nodeagent"); err != nil {
		return err
	}

	return s.changeRuntime("builtin")
}

// testDocker runs the node in the containerd of Debian's Docker, behind ufw. It removes both at the end.
func (s *suite) testDocker() error {
	if err := s.installRuntime("docker"); err != nil {
		return err
	}

	if err := s.changeRuntime("docker"); err != nil {
		return err
	}

	if err := s.testUFW(); err != nil {
		return err
	}

	if err := s.testDockerImage(); err != nil {
		return err
	}

	const restart = "systemctl restart docker && docker system prune -af && systemctl restart containerd nodeagent"
	if err := s.testPods("docker", restart); err != nil {
		return err
	}

	s.checkNetwork("with Docker and ufw")

	if err := s.changeRuntime("builtin"); err != nil {
		return err
	}

	s.checkNow("no container is left in Docker", s.succeeds("! ctr -n clusterd containers list -q | grep .")())

	_, err := s.run("ufw disable && systemctl stop docker.socket docker containerd && " +
		aptGet + "purge ufw docker.io containerd")

	return err
}

// testDockerImage runs an image that only Docker had.
func (s *suite) testDockerImage() error {
	if _, err := s.run("tar -C / -c bin/busybox | docker import - web:1"); err != nil {
		return err
	}

	if err := s.followRuntimes("Docker"); err != nil {
		return err
	}

	err := s.putApp("default", "web", api.AppSpec{
		PodTemplate: api.PodTemplate{
			Container: api.Container{
				Image:   "web:1",
				Program: api.Program{Command: []string{"/bin/busybox", "sleep", "100000"}},
			},
			Stop: &api.Stop{GracePeriod: "1s"},
		},
	})
	if err != nil {
		return err
	}

	s.check("an image of Docker runs", s.runs("default", "web"))

	_, err = s.run("clusterd delete app/web")

	return err
}

// testUFW turns ufw on, and runs the commands that the node asks for.
func (s *suite) testUFW() error {
	if _, err := s.run("ufw allow 22/tcp && ufw allow 7443/tcp && ufw --force enable"); err != nil {
		return err
	}

	s.check("the node is not ready behind ufw, and shows commands",
		s.prints("clusterd describe node/s1", "not_ready", string(api.ReasonFirewallBlocking), "ufw route allow"))

	node, err := client.Of(s.cluster, api.Nodes).Get(s.ctx, "", "s1")
	if err != nil {
		return err
	}

	_, commands, _ := strings.Cut(node.Status.Health.Message, "on the node: ")

	s.checkNow("ufw accepts the commands", s.prints("set -e\n"+commands, "Rule added")())
	s.check("the commands make the node ready", s.checkNodeIsReady)
	s.check("a pod reaches a service by its name behind ufw",
		s.prints("clusterd exec app/hello -- timeout 20 wget -qO- http://hello/", answer))

	return nil
}
