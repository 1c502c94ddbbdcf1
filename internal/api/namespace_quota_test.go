package api

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
)

// TestQuotaColumn requires the used amounts, and the limits that are set.
func TestQuotaColumn(t *testing.T) {
	for want, of := range map[string]struct {
		quota Quota
		used  Used
	}{
		"-":                                 {},
		"cpu 100m, replicas 2":              {used: Used{CPU: "100m", Replicas: 2}},
		"cpu 0/4, replicas 2/10, volumes 1": {Quota{CPU: "4", Replicas: new(10)}, Used{Replicas: 2, Volumes: 1}},
		"memory 64Mi/1Gi, storage 0/2Gi":    {Quota{Memory: "1Gi", Storage: "2Gi"}, Used{Memory: "64Mi"}},
	} {
		t.Run(want, func(t *testing.T) {
			if got := of.quota.column(of.used); got != want {
				t.Errorf("column is %q, want %q", got, want)
			}
		})
	}
}

// TestResourcesMatchFields requires that the table of resources, Quota and Used agree.
func TestResourcesMatchFields(t *testing.T) {
	var names []string
	for _, resource := range resources {
		names = append(names, resource.name)
	}

	want := strings.Join(names, ",")

	for _, of := range []reflect.Type{reflect.TypeFor[Quota](), reflect.TypeFor[Used]()} {
		var fields []string
		for field := range of.Fields() {
			fields = append(fields, strings.TrimSuffix(field.Tag.Get("json"), ",omitempty"))
		}

		if got := strings.Join(fields, ","); got != want {
			t.Errorf("%s has the fields %s, want %s", of, got, want)
		}
	}

	charge := Charge{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12}
	if got := charge.Used().Charge(); got != charge {
		t.Errorf("got %v from a status, want %v", got, charge)
	}
}

func TestChargesDoNotOverflow(t *testing.T) {
	const most = "1048576Ti"

	app := AppSpec{Replicas: new(16), Update: &Update{Surge: "9223372036854775807"}}
	app.Memory = most
	app.Sidecars = map[string]Container{}
	app.Mounts = map[string]Mount{}

	for i := range 16 {
		app.Sidecars[fmt.Sprint("s", i)] = Container{Memory: most}
		app.Mounts[fmt.Sprint("/s", i)] = Mount{Scratch: most}
	}

	app = app.WithDefaults()
	_, reserved := app.Requests()
	sum := app.Charge().Plus(app.Charge())

	for name, got := range map[string]int64{
		"reserved memory": reserved,
		"memory limit":    app.MemoryLimit(),
		"charged memory":  sum[QuotaMemory],
		"charged storage": sum[QuotaStorage],
	} {
		if got != maxAmount {
			t.Errorf("%s is %d, want %d", name, got, int64(maxAmount))
		}
	}
}

func TestScratchIsChargedOnce(t *testing.T) {
	mounts := map[string]Mount{"/disk": {Scratch: "3Mi"}, "/memory": {Scratch: "1Gi", InMemory: new(true)}}

	pod := PodTemplate{
		Container: Container{ContainerSettings: ContainerSettings{Mounts: mounts}},
		Init:      []Init{{Name: "first", ContainerSettings: ContainerSettings{Mounts: mounts}}},
	}
	if got := pod.ChargePod()[QuotaStorage]; got != 3<<20 {
		t.Errorf("got %s of storage, want 3Mi", Size(got))
	}
}

func TestExternalAddressesAreCharged(t *testing.T) {
	service := ServiceSpec{ExternalSpec: ExternalSpec{ExternalIP: "203.0.113.7"}, IPv6: new(true)}
	if got := service.Charge()[QuotaExternalAddresses]; got != 2 {
		t.Errorf("got %d external addresses, want 2", got)
	}
}

// TestPodMemoryLimit checks that init containers, which run alone, are not added to the others, and that
// one container without a limit leaves the pod without one.
func TestPodMemoryLimit(t *testing.T) {
	s := PodSpec{}

	s.Memory = "64Mi"
	s.Sidecars = map[string]Container{"log": {Memory: "1Mi", Limits: &Limits{Memory: "32Mi"}}}
	s.Init = []Init{{Name: "prepare", Memory: "80Mi"}}
	if got := s.MemoryLimit(); got != 96<<20 {
		t.Errorf("got %d, want 96 MiB", got)
	}

	s.Init[0].Memory = "1Gi"
	if got := s.MemoryLimit(); got != 1<<30 {
		t.Errorf("with a large init container: got %d, want 1 GiB", got)
	}

	s.Sidecars["log"] = Container{}
	if got := s.MemoryLimit(); got != 0 {
		t.Errorf("with an unlimited sidecar: got %d, want no limit", got)
	}
}
