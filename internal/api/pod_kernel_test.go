package api

import (
	"math"
	"slices"
	"testing"
)

// TestSysctls requires that pods set only parameters of which they have their own, and the
// network only if it is their own.
func TestSysctls(t *testing.T) {
	for _, c := range []struct {
		name, value string
		hostNetwork bool
		want        string // part of the error; empty: there is none
	}{
		{"net.core.somaxconn", "1024", false, ""},
		{"net.ipv4.ip_local_port_range", "1024 65535", false, ""},
		{"kernel.shmmax", "68719476736", true, ""},
		{"kernel.sem", "250 32000 100 128", false, ""},
		{"fs.mqueue.msg_max", "100", false, ""},
		{"net.core.somaxconn", "1024", true, "remove host_network"},
		{"vm.max_map_count", "262144", false, "set it on the node"},
		{"kernel.semantic", "1", false, "set it on the node"},
		{"net/core/somaxconn", "1024", false, "use a name such as net.core.somaxconn"},
		{"net..core", "1", false, "use a name such as"},
		{"net.core.somaxconn", "", false, "must be one line"},
		{"net.core.somaxconn", "1\n2", false, "must be one line"},
	} {
		t.Run(c.name+"="+c.value, func(t *testing.T) {
			err := AppSpec{
				PodTemplate: PodTemplate{
					Container:   Container{Image: "nginx:1"},
					HostNetwork: &c.hostNetwork,
					Sysctls:     map[string]string{c.name: c.value},
				},
			}.Validate()
			checkError(t, err, c.want)

			if c.want != "" {
				checkErrorPrefix(t, err, `sysctls["`+c.name+`"]: `)
			}
		})
	}
}

// TestAllowedSysctls requires that a namespace allows the safe parameters and those of its
// patterns.
func TestAllowedSysctls(t *testing.T) {
	p := Allow{Sysctls: []string{"net.core.somaxconn", "kernel.shm*"}}
	for name, want := range map[string]bool{
		"net.ipv4.tcp_keepalive_time": true, "net.core.somaxconn": true, "kernel.shmmax": true,
		"net.core.somaxconn2": false, "net.core.rmem_max": false, "kernel.msgmax": false,
	} {
		t.Run(name, func(t *testing.T) {
			if got := p.AllowsSysctl(name); got != want {
				t.Errorf("AllowsSysctl(%s) = %v, want %v", name, got, want)
			}
		})
	}

	for pattern, valid := range map[string]bool{
		"net.*":            true,
		"net.ipv4.tcp_*":   true,
		"kernel.shm*":      true,
		"*":                false,
		"kernel.*":         false,
		"vm.max_map_count": false,
		"net.*.x":          false,
	} {
		t.Run(pattern, func(t *testing.T) {
			if err := (NamespaceSpec{Allow: &Allow{Sysctls: []string{pattern}}}).Validate(); (err == nil) != valid {
				t.Errorf("pattern %s: %v, want valid = %v", pattern, err, valid)
			}
		})
	}
}

func TestUlimits(t *testing.T) {
	for in, want := range map[string][2]uint64{
		"65536":       {65536, 65536},
		"1024:65536":  {1024, 65536},
		"0:unlimited": {0, math.MaxUint64},
		"-1":          {math.MaxUint64, math.MaxUint64},
	} {
		t.Run(in, func(t *testing.T) {
			if soft, hard, err := ParseUlimit(in); err != nil || soft != want[0] || hard != want[1] {
				t.Errorf("ParseUlimit(%q) = %d, %d, %v; want %v", in, soft, hard, err, want)
			}
		})
	}

	spec := AppSpec{
		PodTemplate: PodTemplate{
			Container: Container{
				Image: "nginx:1",
				ContainerSettings: ContainerSettings{
					Ulimits: map[string]string{"nofile": "2048:1024", "files": "1", "memlock": "-1"},
				},
			},
			Sidecars: map[string]Container{
				"log": {
					Image: "log:1",
					ContainerSettings: ContainerSettings{
						Ulimits: map[string]string{"core": "-2", "cpu": "0", "data": "0", "nofile": "0:1024"},
					},
				},
			},
			Init: []Init{
				{Name: "first", ContainerSettings: ContainerSettings{Ulimits: map[string]string{"nproc": "1:"}}},
			},
		},
	}

	got := listErrorPaths(spec.Validate())
	want := []string{
		"ulimits.files", "ulimits.nofile", "init[0].ulimits.nproc", "sidecars.log.ulimits.core",
		"sidecars.log.ulimits.cpu", "sidecars.log.ulimits.nofile",
	}
	if !slices.Equal(got, want) {
		t.Errorf("errors at %q, want %q", got, want)
	}
}
