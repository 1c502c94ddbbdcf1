package main

import (
	"fmt"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// testLimits checks that the kernel enforces the limits of containers, and that the node reports the facts of pods.
func (s *suite) testLimits() error {
	// It starts more processes than it may, which ends only the subshell. Then it uses all the CPU that it gets.
	held := shell("(for i in $(seq 30); do sleep 100000 & done); while :; do :; done")
	held.Limits = &api.Limits{CPU: "200m", PIDs: new(20)}

	greedy := shell("tail /dev/zero")
	greedy.Memory = "32Mi"

	// Nothing listens on these ports. Its name server is its node.
	caller := shell(`node=$(sed -n 's/^nameserver //p' /etc/resolv.conf)
		while :; do nc 127.0.0.1 8; nc $node 9; sleep 5; done`)

	for name, container := range map[string]api.Container{"held": held, "greedy": greedy, "caller": caller} {
		spec := api.AppSpec{PodTemplate: api.PodTemplate{Container: container}}
		if err := s.putApp("default", name, spec); err != nil {
			return err
		}
	}

	const file = "grep -rqsx '%s' /sys/fs/cgroup/clusterd --include %s"
	s.check("the CPU limit is set", s.succeeds(fmt.Sprintf(file, "20000 100000", "cpu.max")))
	s.check("the process limit is set", s.succeeds(fmt.Sprintf(file, "20", "pids.max")))
	s.check("the memory limit is set", s.succeeds(fmt.Sprintf(file, "33554432", "memory.max")))

	// This comes first, because the fact goes five minutes after the refusal.
	s.check("a refused process is reported", s.prints("clusterd why app/held", "limit of processes"))
	s.check("an out-of-memory kill is reported with the limit", s.prints("clusterd why app/greedy", "32Mi"))

	s.check("CPU throttling is reported", s.prints("clusterd why app/held", "throttled by its CPU limit"))
	s.check("failed connections are reported",
		s.prints("clusterd why app/caller", "cannot reach localhost:8 ", ":9: the connection is refused"))

	_, err := s.run("clusterd delete app/greedy && clusterd delete app/held && clusterd delete app/caller")

	return err
}

// testContainers checks how Debian's settings affect what runs in a pod.
func (s *suite) testContainers() error {
	s.check("containers have an AppArmor profile", func() error {
		profiles, err := s.run("for pid in $(pgrep -x nginx); do cat /proc/$pid/attr/current; done | sort | uniq -c")
		if err == nil && (profiles == "" || strings.Contains(profiles, "unconfined")) {
			err = fmt.Errorf("the AppArmor profiles of nginx are %q", profiles)
		}

		return err
	})

	// Debian sets fs.protected_regular. If the mount had the sticky bit, root could not append to another user's file.
	scratch := map[string]api.Mount{"/shared": {Scratch: "16Mi"}}
	root := shell("until [ -e /shared/log ]; do sleep 0.1; done; echo root >>/shared/log && exec sleep 100000")
	root.Mounts = scratch

	user := shell("echo user >/shared/log; exec sleep 100000")
	user.Security = &api.Security{User: "1000:1000"}
	user.Mounts = scratch

	err := s.putApp("default", "shared", api.AppSpec{
		PodTemplate: api.PodTemplate{
			Container: root,
			Sidecars:  map[string]api.Container{"user": user},
		},
	})
	if err != nil {
		return err
	}

	s.check("users share a file in a scratch mount",
		s.prints("clusterd exec app/shared -- cat /shared/log", "user\nroot\n"))

	_, err = s.run("clusterd delete app/shared")

	return err
}

// testHostMounts checks that pods with host mounts do not affect the machine or other pods.
func (s *suite) testHostMounts() error {
	paths := map[string]string{"sys": "/sys", "run": "/run", "lib": "/var/lib", "root": "/"}

	err := put(s, api.Namespaces, &api.Namespace{
		Meta: api.Meta{Name: "monitoring"},
		Spec: api.NamespaceSpec{Allow: &api.Allow{HostPaths: []string{"/"}}},
	})
	if err != nil {
		return err
	}

	// Exclude the mounts of pods, which change.
	const mounts = "findmnt -rn -o TARGET,FSTYPE,PROPAGATION | grep -v clusterd | sort"

	before, err := s.run(mounts)
	if err != nil {
		return err
	}

	err = s.putApp("default", "neighbour", api.AppSpec{
		PodTemplate: api.PodTemplate{
			Container: shell("exec sleep 100000"),
			Stop:      &api.Stop{GracePeriod: "1s"},
		},
	})
	if err != nil {
		return err
	}

	s.check("a neighbour runs", s.runs("default", "neighbour"))

	for name, path := range paths {
		container := shell("exec sleep 100000")
		container.Mounts = map[string]api.Mount{"/host": {Host: path, ReadOnly: new(true)}}

		err := s.putApp("monitoring", name, api.AppSpec{
			PodTemplate: api.PodTemplate{
				Container: container,
				Stop:      &api.Stop{GracePeriod: "1s"},
			},
		})
		if err != nil {
			return err
		}
	}

	for name, path := range paths {
		s.check("a pod with a host mount of "+path+" runs", s.runs("monitoring", name))
	}

	// The host mounts contain the neighbour's mount points, and must not keep them busy.
	s.checkNow("other pods can stop meanwhile", s.succeeds("timeout 120 clusterd delete app/neighbour")())

	for name := range paths {
		if _, err := s.run("timeout 120 clusterd -n monitoring delete app/" + name); err != nil {
			return err
		}
	}

	s.check("the mounts of the machine have not changed", func() error {
		after, err := s.run(mounts)
		if err == nil && after != before {
			err = fmt.Errorf("before:\n%safter:\n%s", before, after)
		}

		return err
	})
	s.check("the machine can start services", s.succeeds("systemd-run --wait --quiet true"))

	return nil
}

// listMainProcesses returns the pods of an app with the process IDs of their main containers.
func (s *suite) listMainProcesses(app string) (string, error) {
	if err := s.connect(); err != nil {
		return "", err
	}

	pods, _, err := client.Of(s.cluster, api.Pods).List(s.ctx, "default", nil)
	if err != nil {
		return "", err
	}

	out := ""
	for _, pod := range pods {
		if pod.Spec.App == app && !pod.Status.Phase.HasEnded() {
			out += fmt.Sprintf("%s %d\n", pod.Meta.Name, pod.Status.Containers[api.MainContainer].PID)
		}
	}

	return out, nil
}
