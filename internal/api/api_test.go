package api

import (
	"encoding/json"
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

// checkFields requires a JSON name in snake_case for each field.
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
		if name == "" || name != strings.ToLower(name) || strings.Contains(name, "-") {
			t.Errorf("%s.%s: json name %q is not snake_case", path, f.Name, name)
		}

		checkFields(t, path+"."+name, f.Type, seen)
	}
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
		"update.max_parallel": eff.Update.MaxParallel == nil, "update.surge": eff.Update.Surge == nil,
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
				Image:  "Not An Image",
				CPU:    "abc",
				Memory: "64Q",
				Env:    map[string]string{"1X": ""},
				Ports:  map[string]Port{"http": "70000", "Bad": "80"},
				Health: &Health{HTTP: "healthz", Port: "nope", Interval: "often"},
			},
			Sidecars: map[string]Container{"main": {Image: "x"}, "log": {Image: "", CPU: "1x"}},
			Stop:     &Stop{Signal: "TERM"},
		},
		Replicas: &n,
		Update:   &Update{MaxParallel: &n, Surge: &n, MinAvailable: &five, Deadline: "-1s", OnFailure: "shrug"},
	}

	errs, _ := spec.Validate().(Errors)
	var got []string
	for _, e := range errs {
		got = append(got, e.Path)
	}

	for _, want := range []string{
		"image", "cpu", "memory", "env[\"1X\"]", "ports.http", "ports.Bad", "replicas", "health.http", "health.port",
		"health.interval", "sidecars.main", "sidecars.log.image", "sidecars.log.cpu", "update.max_parallel",
		"update.surge",
		"update.min_available", "update.deadline", "update.on_failure", "stop.signal",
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

	errs, _ := err.(Errors)
	var at []string
	for _, e := range errs {
		at = append(at, e.Path)
	}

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
				Image:   "nginx:1",
				Command: bad,
				Args:    bad,
				Env:     map[string]string{"A": "a\x00b", "B": "fine"},
				Health:  &Health{Live: &Check{Exec: bad}},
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
		spec := AppSpec{
			PodTemplate: PodTemplate{
				Container:   Container{Image: "nginx:1", Ports: map[string]Port{"low": "29999", "first": "30000"}},
				HostNetwork: &hostNetwork,
				Sidecars: map[string]Container{
					"log": {Image: "vector:1", Ports: map[string]Port{"last": "32767/udp", "high": "32768"}},
				},
			},
		}

		var got []string
		errs, _ := spec.Validate().(Errors)
		for _, e := range errs {
			got = append(got, e.Path)
		}

		want := []string{"ports.first", "sidecars.log.ports.last"}
		if hostNetwork && !slices.Equal(got, want) || !hostNetwork && got != nil {
			t.Errorf("host_network = %v: errors at %v, want %v only if it is true", hostNetwork, got, want)
		}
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
		rev(func(s *AppSpec) { s.Update = &Update{Surge: &three} }) != same {
		t.Error("a change of replicas or update changes the revision")
	}

	for name, change := range map[string]func(*AppSpec){
		"image":   func(s *AppSpec) { s.Image = "nginx:2" },
		"env":     func(s *AppSpec) { s.Env = map[string]string{"A": "1"} },
		"sidecar": func(s *AppSpec) { s.Sidecars = map[string]Container{"log": {Image: "x"}} },
		"health":  func(s *AppSpec) { s.Health = &Health{HTTP: "/"} },
	} {
		if rev(change) == same {
			t.Errorf("a change of %s does not change the revision", name)
		}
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

func TestUnits(t *testing.T) {
	for in, want := range map[string]int64{"250m": 250, "0.5": 500, "2": 2000, "1.25": 1250} {
		if got, err := ParseCPU(in); err != nil || got != want {
			t.Errorf("ParseCPU(%q) = %d, %v; want %d", in, got, err, want)
		}
	}

	for in, want := range map[string]int64{
		"64Mi":  64 << 20,
		"1.5Gi": 3 << 29,
		"500M":  500e6,
		"1k":    1000,
		"4096":  4096,
	} {
		if got, err := ParseMemory(in); err != nil || got != want {
			t.Errorf("ParseMemory(%q) = %d, %v; want %d", in, got, err, want)
		}
	}

	for _, in := range []string{"", "abc", "-1", "1e3", "m", "0x1", "NaN", "1.2345", " 1"} {
		if n, err := ParseCPU(in); err == nil {
			t.Errorf("ParseCPU(%q) = %d, want an error", in, n)
		}
	}

	for _, in := range []string{"", "Mi", "-1Mi", "1MiB", "1 Gi", "inf", "9999999999999T"} {
		if n, err := ParseMemory(in); err == nil {
			t.Errorf("ParseMemory(%q) = %d, want an error", in, n)
		}
	}
}

func FuzzUnits(f *testing.F) {
	for _, s := range []string{"250m", "0.5", "64Mi", "1.5Gi", "53/udp", "80", ""} {
		f.Add(s)
	}

	f.Fuzz(func(t *testing.T, s string) {
		if n, err := ParseCPU(s); err == nil && n < 0 {
			t.Errorf("ParseCPU(%q) = %d, want no negative value", s, n)
		}

		if n, err := ParseMemory(s); err == nil && n < 0 {
			t.Errorf("ParseMemory(%q) = %d, want no negative value", s, n)
		}

		if n, proto, err := Port(s).Parse(); err == nil && (n < 1 || n > 65535 || proto == "") {
			t.Errorf("Port(%q).Parse() = %d, %q; want a valid port and protocol", s, n, proto)
		}
	})
}

func TestClone(t *testing.T) {
	a := AppSpec{
		PodTemplate: PodTemplate{
			Container: Container{Command: []string{"a"}, Env: map[string]string{"k": "v"}, Health: &Health{HTTP: "/"}},
		},
	}
	b := Clone(a)
	b.Command[0], b.Env["k"], b.Health.HTTP = "b", "w", "/x"
	if a.Command[0] != "a" || a.Env["k"] != "v" || a.Health.HTTP != "/" {
		t.Errorf("a change of the clone changed the original: %+v", a)
	}
}

func TestDrainSummary(t *testing.T) {
	d := DrainStatus{Phase: DrainRunning, Remaining: 2, StopsAt: time.Date(2026, 1, 1, 12, 30, 0, 0, time.UTC)}
	if got, want := d.Summary(), "draining: 2 pods left; deadline at 12:30:00 UTC"; got != want {
		t.Errorf("summary is %q, want %q", got, want)
	}
}
