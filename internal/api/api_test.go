package api

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// TestKinds requires that each kind is complete and that its objects survive JSON.
func TestKinds(t *testing.T) {
	names := map[string]bool{}
	for _, k := range Kinds {
		i := k.Info()
		t.Run(i.Name, func(t *testing.T) {
			for _, word := range append([]string{strings.ToLower(i.Name), i.Plural}, i.Aliases...) {
				got, err := Lookup(word)
				if err != nil || got.Info().Name != i.Name {
					t.Errorf("Lookup(%q) = %v, %v; want %s", word, got, err, i.Name)
				}
			}

			if names[i.Plural] || i.Doc == "" || i.Scope == 0 || len(k.Header(true)) == 0 {
				t.Errorf("kind lacks a doc, scope or columns, or its plural is already used: %+v", i)
			}

			names[i.Plural] = true
			checkFields(t, i.Name+".spec", i.Spec, map[reflect.Type]bool{})
			checkFields(t, i.Name+".status", i.Status, map[reflect.Type]bool{})

			o := k.New()
			if len(k.Row(o, true)) != len(k.Header(true)) {
				t.Error("Row and Header return different numbers of columns")
			}

			b, err := json.Marshal(o)
			if err != nil {
				t.Fatal(err)
			}

			back := k.New()
			if err := json.Unmarshal(b, back); err != nil || !reflect.DeepEqual(o, back) {
				t.Errorf("object differs after encoding and decoding %s (%v)", b, err)
			}

			errs, ok := k.Check(o).(Errors)
			if !ok || !slices.ContainsFunc(errs, func(f FieldError) bool { return f.Path == "meta.name" }) {
				t.Errorf("Check of an empty object returned %v, want an error at meta.name", errs)
			}
		})
	}
}

// listErrorPaths returns the paths of the violations in err.
func listErrorPaths(err error) (paths []string) {
	errs, _ := errors.AsType[Errors](err)
	for _, e := range errs {
		paths = append(paths, e.Path)
	}

	return paths
}

// checkError requires an error that contains want, or no error if want is empty.
func checkError(t *testing.T, err error, want string) {
	t.Helper()

	switch {
	case want == "" && err != nil:
		t.Errorf("got %v, want no error", err)
	case want != "" && !strings.Contains(fmt.Sprint(err), want):
		t.Errorf("got %v, want an error with %q", err, want)
	}
}

// checkErrorPrefix is like checkError, but the error must start with want.
func checkErrorPrefix(t *testing.T, err error, want string) {
	t.Helper()
	checkError(t, err, want)

	if err != nil && !strings.HasPrefix(err.Error(), want) {
		t.Errorf("got %v, want an error that starts with %q", err, want)
	}
}

// checkFields requires that the JSON name of each field is its Go name in snake_case.
func checkFields(t *testing.T, path string, typ reflect.Type, seen map[reflect.Type]bool) {
	for typ.Kind() == reflect.Pointer || typ.Kind() == reflect.Map || typ.Kind() == reflect.Slice {
		typ = typ.Elem()
	}

	if typ.Kind() != reflect.Struct || seen[typ] || typ.PkgPath() != reflect.TypeFor[Meta]().PkgPath() {
		return
	}

	seen[typ] = true
	for f := range typ.Fields() {
		if f.Anonymous {
			checkFields(t, path, f.Type, seen)
			continue
		}

		if f.Tag.Get("json") == "-" {
			continue
		}

		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		if strings.ReplaceAll(name, "_", "") != strings.ToLower(f.Name) && storedNames[f.Name] != name {
			t.Errorf("%s.%s has the JSON name %q, want its name in snake_case", path, f.Name, name)
		}

		checkFields(t, path+"."+name, f.Type, seen)
	}
}

// storedNames has the fields that were renamed in Go. Their JSON names are stored, and must stay.
var storedNames = map[string]string{
	"HoldPorts":         "wake_ports",
	"InconclusiveSince": "suspect_since",
	"RootCause":         "cause",
	"Unexposed":         "withheld",
	"Warning":           "doubt",
}

// TestDeclaredFieldsAreDocumented requires a doc for each field that users set.
func TestDeclaredFieldsAreDocumented(t *testing.T) {
	for _, k := range Kinds {
		if i := k.Info(); !i.Derived {
			checkDocs(t, i.Name, i.Spec)
		}
	}
}

func checkDocs(t *testing.T, path string, typ reflect.Type) {
	for typ.Kind() == reflect.Pointer || typ.Kind() == reflect.Map || typ.Kind() == reflect.Slice {
		typ = typ.Elem()
	}

	if typ.Kind() != reflect.Struct || typ.PkgPath() != reflect.TypeFor[Meta]().PkgPath() {
		return
	}

	for f := range typ.Fields() {
		if f.Tag.Get("json") == "-" {
			continue
		}

		if !f.Anonymous && f.Tag.Get("doc") == "" {
			t.Errorf("%s.%s has no doc", path, f.Name)
		}

		checkDocs(t, path+"."+f.Name, f.Type)
	}
}

// TestEffectiveSpecIsComplete requires that defaults are stored in the effective spec, so
// that an upgrade with other defaults does not change running apps.
func TestEffectiveSpecIsComplete(t *testing.T) {
	eff := AppSpec{
		PodTemplate: PodTemplate{Container: Container{Image: "nginx", Health: &Health{HTTP: "/"}}},
	}.WithDefaults()
	for name, unset := range map[string]bool{
		"cpu": eff.CPU == "", "memory": eff.Memory == "", "replicas": eff.Replicas == nil,
		"update.max_parallel": eff.Update.MaxParallel == "", "update.surge": eff.Update.Surge == "",
		"update.min_available": eff.Update.MinAvailable == nil, "update.healthy_for": eff.Update.HealthyFor == "",
		"update.deadline": eff.Update.Deadline == "", "update.on_failure": eff.Update.OnFailure == "",
		"health.interval": eff.Health.Interval == "", "health.timeout": eff.Health.Timeout == "",
		"health.grace_period": eff.Health.GracePeriod == "", "health.threshold": eff.Health.Threshold == nil,
		"stop.grace_period": eff.Stop.GracePeriod == "",
	} {
		if unset {
			t.Errorf("effective %s is unset", name)
		}
	}
}

// TestDefaultKeepsSpec requires that Default does not change the declared spec, and that the
// effective spec shares no memory with it.
func TestDefaultKeepsSpec(t *testing.T) {
	app := &App{
		Spec: AppSpec{
			PodTemplate: PodTemplate{
				Container: Container{Image: "nginx"},
				Sidecars:  map[string]Container{"log": {Image: "vector"}},
			},
		},
	}
	before, _ := json.Marshal(app.Spec)
	Apps.Default(app)

	app.Effective.Sidecars["more"] = Container{}
	if after, _ := json.Marshal(app.Spec); string(after) != string(before) {
		t.Errorf("Default changed the spec from %s to %s", before, after)
	}

	if app.Effective.Sidecars["log"].CPU != DefaultCPU {
		t.Errorf("cpu of a sidecar is %q, want the default %s", app.Effective.Sidecars["log"].CPU, DefaultCPU)
	}
}

// TestAppValidationPaths requires an error at the path of each invalid field.
func TestAppValidationPaths(t *testing.T) {
	n := -1
	five := 5
	spec := AppSpec{
		PodTemplate: PodTemplate{
			Container: Container{
				Image:   "Not An Image",
				CPU:     "abc",
				Memory:  "64Q",
				Ports:   map[string]Port{"http": "70000", "Bad": "80"},
				Health:  &Health{HTTP: "healthz", Port: "nope", Interval: "often"},
				Program: Program{Env: map[string]string{"1X": ""}},
			},
			Sidecars: map[string]Container{"main": {Image: "x"}, "log": {Image: "", CPU: "1x"}},
			Stop:     &Stop{Signal: "TERM"},
		},
		Replicas: &n,
		Update:   &Update{MaxParallel: "-1", Surge: "-1", MinAvailable: &five, Deadline: "-1s", OnFailure: "shrug"},
	}

	got := listErrorPaths(spec.Validate())
	for _, want := range []string{
		"image", "cpu", "memory", "env[\"1X\"]", "ports.http", "ports.Bad", "replicas", "health.http", "health.port",
		"health.interval", "sidecars.main", "sidecars.log.image", "sidecars.log.cpu", "update.max_parallel",

		"update.surge", "update.min_available", "update.deadline", "update.on_failure", "stop.signal",
	} {
		if !slices.Contains(got, want) {
			t.Errorf("no error at %s, only at %v", want, got)
		}
	}
}

// TestInvalidZoneAndSchedule requires that an invalid time zone and an invalid schedule are
// reported together.
func TestInvalidZoneAndSchedule(t *testing.T) {
	err := JobSpec{
		PodTemplate: PodTemplate{Container: Container{Image: "tool:1"}},
		Schedule:    "61 * * * *",
		TimeZone:    "Mars/Olympus",
	}.Validate()

	at := listErrorPaths(err)
	if want := []string{"time_zone", "schedule"}; !slices.Equal(at, want) {
		t.Errorf("errors at %v, want %v: %v", at, want, err)
	}
}

// TestNULBytesAreRejected requires an error for each argument and environment variable with
// a NUL byte.
func TestNULBytesAreRejected(t *testing.T) {
	bad := []string{"sh", "a\x00b"}
	spec := AppSpec{
		PodTemplate: PodTemplate{
			Container: Container{
				Image:  "nginx:1",
				Health: &Health{Live: &Check{Exec: bad}},
				Program: Program{
					Command: bad,
					Args:    bad,
					Env:     map[string]string{"A": "a\x00b", "B": "fine"},
				},
			},
			Stop: &Stop{PreStop: bad},
		},
	}

	var got []string
	errs, _ := spec.Validate().(Errors)
	for _, e := range errs {
		if strings.Contains(e.Message, "NUL") {
			got = append(got, e.Path)
		}
	}

	want := []string{"command[1]", "args[1]", "env.A", "health.live.exec[1]", "stop.pre_stop[1]"}
	if !slices.Equal(got, want) {
		t.Errorf("errors at %q, want %q", got, want)
	}
}

// TestNodePortsAreReserved requires that pods with host_network do not use ports from the
// range of node ports. Other pods can use them.
func TestNodePortsAreReserved(t *testing.T) {
	for _, hostNetwork := range []bool{true, false} {
		t.Run(fmt.Sprint("host_network=", hostNetwork), func(t *testing.T) {
			spec := AppSpec{
				PodTemplate: PodTemplate{
					Container:   Container{Image: "nginx:1", Ports: map[string]Port{"low": "29999", "first": "30000"}},
					HostNetwork: &hostNetwork,
					Sidecars: map[string]Container{
						"log": {Image: "vector:1", Ports: map[string]Port{"last": "32767/udp", "high": "32768"}},
					},
				},
			}

			var want []string
			if hostNetwork {
				want = []string{"ports.first", "sidecars.log.ports.last"}
			}

			if got := listErrorPaths(spec.Validate()); !slices.Equal(got, want) {
				t.Errorf("errors at %v, want %v", got, want)
			}
		})
	}
}

// TestRevisionFollowsTemplate requires that the revision depends on the pod template and on
// no other field.
func TestRevisionFollowsTemplate(t *testing.T) {
	base := AppSpec{PodTemplate: PodTemplate{Container: Container{Image: "nginx:1"}}}

	rev := func(change func(*AppSpec)) string {
		s := Clone(base)
		change(&s)

		return s.WithDefaults().Revision(nil, time.Time{})
	}
	same := rev(func(*AppSpec) {})
	three := 3
	if rev(func(s *AppSpec) { s.Replicas = &three }) != same ||
		rev(func(s *AppSpec) { s.Update = &Update{Surge: "3"} }) != same {
		t.Error("a change of replicas or update changes the revision")
	}

	for name, change := range map[string]func(*AppSpec){
		"image":   func(s *AppSpec) { s.Image = "nginx:2" },
		"env":     func(s *AppSpec) { s.Env = map[string]string{"A": "1"} },
		"sidecar": func(s *AppSpec) { s.Sidecars = map[string]Container{"log": {Image: "x"}} },
		"health":  func(s *AppSpec) { s.Health = &Health{HTTP: "/"} },
	} {
		t.Run(name, func(t *testing.T) {
			if rev(change) == same {
				t.Errorf("a change of %s does not change the revision", name)
			}
		})
	}
}

// TestPhaseNeverGoesBack requires that a pod cannot return to an earlier phase.
func TestPhaseNeverGoesBack(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		all := []Phase{
			"", PhasePending, PhaseStarting, PhaseRunning, PhaseStopping, PhaseSucceeded, PhaseFailed, PhaseLost,
		}

		a := rapid.SampledFrom(all).Draw(t, "a")
		b := rapid.SampledFrom(all).Draw(t, "b")
		if a.MayBecome(b) && b.MayBecome(a) && phaseOrder[a] != phaseOrder[b] {
			t.Fatalf("%q can change to %q and back", a, b)
		}

		if a.HasEnded() && a != b && a.MayBecome(b) {
			t.Fatalf("final phase %q can change to %q", a, b)
		}
	})
}

func TestDrainSummary(t *testing.T) {
	d := DrainStatus{Phase: DrainRunning, Remaining: 2, StopsAt: time.Date(2026, 1, 1, 12, 30, 0, 0, time.UTC)}
	if got, want := d.Summary(), "draining: 2 pods left; deadline at 2026-01-01 12:30:00 UTC"; got != want {
		t.Errorf("summary is %q, want %q", got, want)
	}
}

// TestErrorsHaveAFixedOrder requires that the same spec always gets the same message.
func TestErrorsHaveAFixedOrder(t *testing.T) {
	container := Container{
		Image:             "nginx:1",
		ContainerSettings: ContainerSettings{Mounts: map[string]Mount{"/d": {Volume: "v"}}},
	}
	template := PodTemplate{Container: container}

	for name, spec := range map[string]interface{ Validate() error }{
		"app":    AppSpec{PodTemplate: template, Replicas: new(2), PerNode: new(true)},
		"job":    JobSpec{PodTemplate: template, TimeZone: "UTC", Concurrency: "allow", CatchUp: "1m"},
		"server": ServerSpec{Address: "a", Gossip: "b", Peer: "c"},
	} {
		t.Run(name, func(t *testing.T) {
			want := spec.Validate().Error()
			for range 50 {
				if got := spec.Validate().Error(); got != want {
					t.Fatalf("got %q, want %q as before", got, want)
				}
			}
		})
	}
}
