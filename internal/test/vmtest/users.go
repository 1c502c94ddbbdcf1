package main

import (
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// testUserNamespaces checks that root in a pod is not root on the node, and that common programs work anyway.
// On the node, the users of pods have IDs from 1073741824 (2^30).
func (s *suite) testUserNamespaces() error {
	if _, err := s.run("clusterd image load -A /mnt/postgres.tar /mnt/apt.tar"); err != nil {
		return err
	}

	s.check("the node supports user namespaces", s.prints("clusterd describe node/s1", "each pod has a user namespace"))

	err := put(s, api.Namespaces, &api.Namespace{
		Meta: api.Meta{Name: "users"},
		Spec: api.NamespaceSpec{Allow: &api.Allow{
			HostUsers: new(true),
			Sysctls:   []string{"kernel.msgmax"},
		}},
	})
	if err != nil {
		return err
	}

	for _, test := range []func() error{s.testNginx, s.testApt, s.testExistingVolume} {
		if err := test(); err != nil {
			return err
		}
	}

	return nil
}

// testNginx also has the mounts and sysctls that need other means on Debian's kernel than on newer ones.
func (s *suite) testNginx() error {
	err := s.putApp("users", "web", api.AppSpec{
		PodTemplate: api.PodTemplate{
			Container: api.Container{
				Image: "nginx:1.0",
				ContainerSettings: api.ContainerSettings{
					Mounts: map[string]api.Mount{"/memory": {Scratch: "4Mi", InMemory: new(true)}},
					Files:  map[string]api.File{"/etc/note": {Content: "private", Mode: "0400"}},
				},
			},
			Sysctls: map[string]string{"kernel.msgmax": "12345"},
		},
	})
	if err != nil {
		return err
	}

	const inside = "clusterd -n users exec app/web -- "

	s.check("nginx answers", s.prints(inside+"wget -qO- http://127.0.0.1/", answer))
	s.check("it runs as root of its pod", s.prints(inside+"stat -c 'user %u.' /proc/1", "user 0."))
	s.check("no process of nginx has a user of the node", s.succeeds(
		`pgrep -x nginx && for pid in $(pgrep -x nginx); do [ "$(stat -c %u /proc/$pid)" -ge 1073741824 ] || exit 1; done`,
	))
	s.check("root owns its files and mounts",
		s.prints(inside+"stat -c %u:%g /etc/passwd /etc/hosts /etc/note /memory | sort -u | xargs echo owners",
			"owners 0:0\n"))
	s.check("its sysctl is set", s.prints(inside+"cat /proc/sys/kernel/msgmax", "12345"))
	s.check("all its groups may ping", s.prints(inside+"cat /proc/sys/net/ipv4/ping_group_range", "0\t1048575"))

	_, err = s.run("clusterd -n users delete app/web")

	return err
}

func (s *suite) testApt() error {
	err := s.putApp("users", "apt", api.AppSpec{
		PodTemplate: api.PodTemplate{
			Container: api.Container{Image: "apt:12"},
			Stop:      &api.Stop{GracePeriod: "1s"},
		},
	})
	if err != nil {
		return err
	}

	s.check("apt-get installs a local package", s.prints(
		"clusterd -n users exec app/apt -- sh -c 'apt-get install -y /opt/hello.deb && hello'", "hello from www-data"))

	_, err = s.run("clusterd -n users delete app/apt")

	return err
}

// testExistingVolume creates a database without a user namespace, and continues it with one.
// 102 is the ID of the user and group postgres in the image.
func (s *suite) testExistingVolume() error {
	err := put(s, api.Volumes, &api.Volume{
		Meta: api.Meta{Namespace: "users", Name: "db"},
		Spec: api.VolumeSpec{Size: "256Mi", DeletionProtection: new(false)},
	})
	if err != nil {
		return err
	}

	const psql = "clusterd -n users exec app/db -- psql -h /tmp -U postgres -Atc "

	for _, run := range []struct {
		name      string
		hostUsers bool
		sql, want string
		user      string // of PostgreSQL on the node
	}{
		{"without", true, "create table if not exists t as select 'old' v; select v from t", "old", "-eq 102"},
		{"with", false, "insert into t values ('new'); select min(v) || max(v) from t", "newold", "-ge 1073741824"},
	} {
		err := s.putApp("users", "db", api.AppSpec{
			PodTemplate: api.PodTemplate{
				Container: api.Container{
					Image:   "postgres:15",
					Memory:  "256Mi",
					Program: api.Program{Env: map[string]string{"POSTGRES_PASSWORD": "unused"}},
					ContainerSettings: api.ContainerSettings{
						Mounts: map[string]api.Mount{"/var/lib/postgresql/data": {Volume: "db"}},
					},
				},
				HostUsers: &run.hostUsers,
			},
		})
		if err != nil {
			return err
		}

		name := "PostgreSQL " + run.name + " a user namespace"

		s.check(name+" has its data", s.prints(fmt.Sprintf("%s%q", psql, run.sql), run.want))
		s.check(
			name+" has the expected user",
			s.succeeds(`[ "$(stat -c %u /proc/$(pgrep -ox postgres))" `+run.user+" ]"),
		)
		s.check(name+" leaves the owner on disk as it is", s.prints(
			"find /run/clusterd/agent/storage/volumes/*/*/pgdata -printf '%U:%G\\n' | sort -u | xargs echo owners",
			"owners 102:102\n"))

		if _, err := s.run("clusterd -n users delete app/db"); err != nil {
			return err
		}
	}

	_, err = s.run("clusterd -n users delete volume/db")

	return err
}
