package api

import (
	"cmp"
	"encoding/json"
	"testing"
)

func TestContainerValidation(t *testing.T) {
	for _, tc := range []struct{ attrs, want string }{
		{`"working_dir": "/", "init": {"first": {"working_dir": "/srv/app"}}`, ""},
		{`"working_dir": "app"`, `working_dir: "app" is not valid`},
		{`"working_dir": "/proc/self/fd/7"`, "working_dir: /proc/self/fd/7 is reserved"},
		{`"init": {"first": {"working_dir": "/a\u0000"}}`, "init.first.working_dir: must be one line"},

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
