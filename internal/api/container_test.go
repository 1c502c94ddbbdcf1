package api

import (
	"cmp"
	"encoding/json"
	"fmt"
	"reflect"
	"testing"
)

func TestContainerValidation(t *testing.T) {
	for _, tc := range []struct{ attrs, want string }{
		{`"working_dir": "/", "init": [{"name": "first", "working_dir": "/srv/app"}]`, ""},
		{`"working_dir": "app"`, `working_dir: "app" is not valid`},
		{`"working_dir": "/proc/self/fd/7"`, "working_dir: /proc/self/fd/7 is reserved"},
		{`"init": [{"name": "first", "working_dir": "/a\u0000"}]`, "init[0].working_dir: must be one line"},
		{`"init": [{"name": "a"}, {"name": "a"}]`, "init[1].name: another container"},
		{`"init": [{}]`, "init[0].name: required"},

		{`"health": {"http": "/", "https": true, "headers": {"Host": "shop.test"}}`, ""},
		{`"health": {"tcp": true, "https": true}`, "health.https: requires http"},
		{`"health": {"headers": {"A": "1"}, "ready": {"http": "/"}}`, "health.headers: requires http"},
		{`"health": {"live": {"http": "/", "headers": {"A": "1\r\nB: 2"}}}`, "health.live.headers.A: must be one line"},
		{`"health": {"http": "/", "headers": {"Host": "a", "host": "b"}}`, "health.headers.host: is the same header"},
		{`"health": {"http": "/", "headers": {"host": "https://a/"}}`, "health.headers.host: must be a host"},
		{`"health": {"http": "/", "headers": {"Host": "[::1]:8080"}}`, ""},

		{`"health": {"from_image": true, "interval": "5s", "start": {"tcp": true}}`, ""},
		{`"health": {"from_image": true, "tcp": true}`, "health.from_image: cannot be combined"},
		{`"health": {"from_image": true, "interval": "1ms"}`, "health.interval: must be between"},
		{`"health": {"from_image": false}`, "health.http: set a check"},

		{`"security": {"drop": ["CAP_ALL"]}`, ""},
		{`"security": {"add": ["ALL"]}`, "security.add[0]: ALL is not accepted"},
		{`"security": {"add": ["CAP_ALL"]}`, "security.add[0]: ALL is not accepted"},

		{`"sidecars": {"a": {"image": "a", "ports": {"b": "80/udp"}}}`, ""},
		{`"sidecars": {"a": {"image": "a", "ports": {"b": "80/tcp"}}}`, "sidecars.a.ports.b: port 80/tcp is already"},
	} {
		t.Run(cmp.Or(tc.want, "valid"), func(t *testing.T) {
			var spec AppSpec
			text := `{"image": "nginx", "ports": {"http": "80"}, ` + tc.attrs + `}`
			if err := json.Unmarshal([]byte(text), &spec); err != nil {
				t.Fatal(err)
			}

			checkErrorPrefix(t, spec.Validate(), tc.want)
		})
	}
}

// TestImageCheckKeepsItsTiming checks that defaults do not hide the timing of the image, and that the other checks
// still get theirs.
func TestImageCheckKeepsItsTiming(t *testing.T) {
	health := Health{FromImage: new(true), Start: &Check{TCP: new(true)}}.withDefaults()

	if health.Interval != "" || health.Timeout != "" || health.GracePeriod != "" || health.Threshold != nil {
		t.Errorf("got %+v, want no timing", health)
	}

	if health.Start.Interval != "2s" || health.Start.Timeout != "1s" {
		t.Errorf("got the start check %+v, want an interval of 2s and a timeout of 1s", health.Start)
	}
}

func TestCheckIntervals(t *testing.T) {
	exec := []string{"true"}

	for name, test := range map[string]struct {
		health Health
		want   string // normal and steady interval of the ready and the live check
	}{
		"request":          {Health{HTTP: "/"}, "2s 2s 2s 2s"},
		"command":          {Health{Exec: exec}, "2s 15s 2s 15s"},
		"both":             {Health{HTTP: "/", Live: &Check{Exec: exec}}, "2s 2s 2s 15s"},
		"declared":         {Health{Exec: exec, Interval: "2s"}, "2s 2s 2s 2s"},
		"inherited":        {Health{HTTP: "/", Interval: "5s", Live: &Check{Exec: exec}}, "5s 5s 5s 5s"},
		"declared for one": {Health{Exec: exec, Ready: &Check{Exec: exec, Interval: "1m"}}, "1m0s 1m0s 2s 15s"},
		"beside a primary": {Health{Exec: exec, Primary: &Check{Exec: exec}}, "2s 15s 2s 15s"},
	} {
		t.Run(name, func(t *testing.T) {
			health := test.health.withDefaults()
			ready, steadyReady := health.Readiness().Intervals()
			live, steadyLive := health.Liveness().Intervals()

			if got := fmt.Sprint(ready, steadyReady, live, steadyLive); got != test.want {
				t.Errorf("got %s, want %s", got, test.want)
			}

			if again := health.withDefaults(); !reflect.DeepEqual(again, health) {
				t.Errorf("got %+v after defaults were applied twice, want %+v", again, health)
			}

			if health.Primary != nil && health.Primary.Interval != "1s" {
				t.Errorf("the primary check has the interval %q, want 1s", health.Primary.Interval)
			}
		})
	}
}

func TestOnlyStatefulAppsCreateVolumes(t *testing.T) {
	const mounts = `"mounts": {"/data": {"volume": "data", "size": "1Gi"}}`

	for container, attrs := range map[string]string{
		"":            mounts,
		"init[0].":    `"init": [{"name": "a", ` + mounts + `}]`,
		"sidecars.a.": `"sidecars": {"a": {"image": "a", ` + mounts + `}}`,
	} {
		for _, spec := range []interface{ Validate() error }{&AppSpec{}, &JobSpec{}} {
			if err := json.Unmarshal([]byte(`{"image": "a", `+attrs+`}`), spec); err != nil {
				t.Fatal(err)
			}

			checkErrorPrefix(t, spec.Validate(), container+`mounts["/data"].size: `)
		}
	}
}

func TestInheritedHealthTimingIsValidated(t *testing.T) {
	for value, isValid := range map[Duration]bool{"": true, "5s": true, "1ms": false, "often": false} {
		for _, h := range []Health{{Interval: value}, {Timeout: value}} {
			h.Live = &Check{Exec: []string{"ok"}}
			if err := h.validate(nil); (err == nil) != isValid {
				t.Errorf("interval %q, timeout %q: got error %v, want valid = %v", h.Interval, h.Timeout, err, isValid)
			}
		}
	}
}
