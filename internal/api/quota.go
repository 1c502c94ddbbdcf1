package api

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
)

// Charge is the use of a namespace's quota. It is computed from the objects only, so it cannot
// differ from them.
type Charge struct {
	CPU, Memory       int64 // thousandths of a core, and bytes
	Replicas, Volumes int64
	Storage           int64 // bytes
}

// Used is a Charge with units, for a status.
type Used struct {
	CPU      CPU    `json:"cpu,omitempty" doc:"Total CPU that counts towards the quota."`
	Memory   Memory `json:"memory,omitempty" doc:"Total memory that counts towards the quota."`
	Replicas int64  `json:"replicas,omitempty" doc:"Number of pods that count towards the quota."`
	Volumes  int64  `json:"volumes,omitempty" doc:"Number of volumes."`
	Storage  Memory `json:"storage,omitempty" doc:"Total size of volumes."`
}

// Plus returns the sum of c and d.
func (c Charge) Plus(d Charge) Charge {
	return Charge{
		c.CPU + d.CPU, c.Memory + d.Memory, c.Replicas + d.Replicas, c.Volumes + d.Volumes, c.Storage + d.Storage,
	}
}

// Minus returns c minus d.
func (c Charge) Minus(d Charge) Charge {
	return Charge{
		c.CPU - d.CPU, c.Memory - d.Memory, c.Replicas - d.Replicas, c.Volumes - d.Volumes, c.Storage - d.Storage,
	}
}

// Max returns the larger value for each resource.
func (c Charge) Max(d Charge) Charge {
	return Charge{
		max(c.CPU, d.CPU), max(c.Memory, d.Memory), max(c.Replicas, d.Replicas), max(c.Volumes, d.Volumes),
		max(c.Storage, d.Storage),
	}
}

// Exceeds reports whether c has more of any resource than was.
func (c Charge) Exceeds(was Charge) bool { return c.Max(was) != was }

// Used returns the charge with units.
func (c Charge) Used() Used {
	u := Used{Replicas: c.Replicas, Volumes: c.Volumes}
	if c.CPU > 0 {
		u.CPU = CPU(Cores(c.CPU))
	}

	if c.Memory > 0 {
		u.Memory = Memory(Size(c.Memory))
	}

	if c.Storage > 0 {
		u.Storage = Memory(Size(c.Storage))
	}

	return u
}

// Charge returns u as numbers.
func (u Used) Charge() Charge {
	return Charge{
		CPU:      u.CPU.Milli(),
		Memory:   u.Memory.Bytes(),
		Replicas: u.Replicas,
		Volumes:  u.Volumes,
		Storage:  u.Storage.Bytes(),
	}
}

// Effect returns the effect of a change on the quota, for each resource that the quota limits
// and the change affects.
func (q Quota) Effect(before, after Charge) (out []QuotaEffect) {
	count := func(n int64) string { return fmt.Sprint(n) }
	add := func(resource string, limited bool, limit, was, is int64, text func(int64) string) {
		if limited && was != is {
			out = append(out, QuotaEffect{resource, text(was), text(is), text(limit), is > was && is > limit})
		}
	}
	add("cpu", q.CPU != "", q.CPU.Milli(), before.CPU, after.CPU, Cores)
	add("memory", q.Memory != "", q.Memory.Bytes(), before.Memory, after.Memory, Size)
	add("replicas", q.Replicas != nil, int64(Deref(q.Replicas)), before.Replicas, after.Replicas, count)
	add("volumes", q.Volumes != nil, int64(Deref(q.Volumes)), before.Volumes, after.Volumes, count)
	add("storage", q.Storage != "", q.Storage.Bytes(), before.Storage, after.Storage, Size)

	return out
}

// column returns the used amounts, with the limit where there is one.
func (q Quota) column(u Used) string {
	limit := func(n *int) string {
		if n == nil {
			return ""
		}

		return "/" + strconv.Itoa(*n)
	}
	of := func(amount string) string {
		if amount == "" {
			return ""
		}

		return "/" + amount
	}
	var parts []string
	for _, r := range []struct{ name, used, limit string }{
		{"cpu", string(u.CPU), of(string(q.CPU))},
		{"memory", string(u.Memory), of(string(q.Memory))},
		{"replicas", strconv.FormatInt(u.Replicas, 10), limit(q.Replicas)},
		{"volumes", strconv.FormatInt(u.Volumes, 10), limit(q.Volumes)},
		{"storage", string(u.Storage), of(string(q.Storage))},
	} {
		if used := cmp.Or(r.used, "0"); used != "0" || r.limit != "" {
			parts = append(parts, r.name+" "+used+r.limit)
		}
	}

	return dash(strings.Join(parts, ", "))
}

// Cores formats thousandths of a core, such as 500m, 1.2 or 4.
func Cores(milli int64) string {
	if milli != 0 && milli < 1000 && milli > -1000 {
		return fmt.Sprintf("%dm", milli)
	}

	return strconv.FormatFloat(float64(milli)/1000, 'f', -1, 64)
}

// Size formats bytes, such as 64Mi or 2Gi.
func Size(bytes int64) string {
	for _, u := range []struct {
		name string
		size int64
	}{{"Gi", 1 << 30}, {"Mi", 1 << 20}, {"Ki", 1 << 10}} {
		if bytes != 0 && bytes%u.size == 0 {
			return fmt.Sprintf("%d%s", bytes/u.size, u.name)
		}
	}

	return fmt.Sprint(bytes)
}

// pods returns the charge of n pods of the template.
func (t PodTemplate) pods(n int) Charge {
	cpu, memory := t.Requests()
	return Charge{CPU: int64(n) * cpu, Memory: int64(n) * memory, Replicas: int64(n)}
}

// Charge returns the use of the quota by the declared pods. It is zero for per_node apps,
// whose pods are charged when they are created. Surge pods are free. Call it on an effective
// spec.
func (s AppSpec) Charge() Charge {
	n := Deref(s.Replicas)
	if s.Scale != nil {
		n = max(n, s.Scale.Max)
	}

	return s.pods(n)
}

// Elastic reports whether the app may have more pods than declared. These are charged one by
// one.
func (s AppSpec) Elastic() bool { return Deref(s.PerNode) }

// Charge returns the use of the quota by the pods of one run, whether the job runs or not.
// Call it on an effective spec.
func (s JobSpec) Charge() Charge { return s.pods(s.Width()) }

// Elastic reports whether the job may have more pods than declared, because runs may overlap.
func (s JobSpec) Elastic() bool { return s.Concurrency == ConcurrencyAllow }

// Charge returns the use of the quota by a pod whose owner is elastic. Pods that ended are
// free.
func (s PodSpec) Charge() Charge { return s.pods(1) }

// Charge returns the use of the quota by the volume. Call it on an effective spec.
func (s VolumeSpec) Charge() Charge { return Charge{Volumes: 1, Storage: s.Size.Bytes()} }

// QuotaField returns the path of the field that exceeds the quota of a resource: the number of
// pods if it is declared, otherwise the resource of each pod.
func (s AppSpec) QuotaField(resource string) string {
	switch {
	case s.Scale != nil:
		return "spec.scale.max"
	case s.Replicas == nil && (resource == "cpu" || resource == "memory"):
		return "spec." + resource
	}

	return "spec.replicas"
}

// QuotaField returns the path of the field that exceeds the quota of a resource.
func (s JobSpec) QuotaField(resource string) string {
	if s.Parallelism == nil && (resource == "cpu" || resource == "memory") {
		return "spec." + resource
	}

	return "spec.parallelism"
}

// QuotaField returns the path of the field that exceeds the quota of a resource.
func (s VolumeSpec) QuotaField(string) string { return "spec.size" }

// In returns the spec with the namespace's defaults for containers without cpu or memory.
func (s AppSpec) In(d *Defaults) AppSpec {
	s.PodTemplate = s.in(d)
	return s
}

// In returns the spec with the namespace's defaults for containers without cpu or memory.
func (s JobSpec) In(d *Defaults) JobSpec {
	s.PodTemplate = s.in(d)
	return s
}

// in returns the template with the namespace's defaults for containers without cpu or memory.
// It changes the maps of t.
func (t PodTemplate) in(d *Defaults) PodTemplate {
	if d == nil {
		return t
	}

	fill := func(cpu *CPU, memory *Memory) {
		if *cpu == "" {
			*cpu = d.CPU
		}

		if *memory == "" {
			*memory = d.Memory
		}
	}
	fill(&t.CPU, &t.Memory)

	for name, c := range t.Sidecars {
		fill(&c.CPU, &c.Memory)
		t.Sidecars[name] = c
	}

	for name, c := range t.Init {
		fill(&c.CPU, &c.Memory)
		t.Init[name] = c
	}

	return t
}
