package compose

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Defaults for tests. Those of the API are too short for programs that are slow to start, and the interval of
// Compose, 30s, would delay each apply.
const (
	defaultInterval api.Duration = "10s"
	defaultTimeout  api.Duration = "30s"
)

func (s *service) readHealth() {
	n := s.node.Get("healthcheck")
	if !n.IsSet() {
		// Another service waits for service_healthy, which then means the HEALTHCHECK of the image.
		if s.needsHealth {
			s.useImageCheck(s.node, api.Health{})
		}

		return
	}

	test := n.Get("test")
	command := s.readTest(test)

	// fix replaces variables by their defaults, so that the value can be read as a boolean or number.
	if s.fix(n.Get("disable")).Bool() || slices.Equal(command, []string{"NONE"}) {
		n.Use() // its other keys must not be reported as left out
		return
	}

	check := api.Check{
		Exec:     command,
		Interval: s.readDuration(n.Get("interval")),
		Timeout:  s.readDuration(n.Get("timeout")),
	}

	if retries := s.fix(n.Get("retries")).Int(); retries > 0 {
		check.Threshold = &retries
	}

	startPeriod := s.readDuration(n.Get("start_period"))
	s.extendDeadline(n, check, startPeriod)

	// Without a test, the settings adjust the HEALTHCHECK of the image, whose own values are then the defaults.
	if len(command) == 0 {
		s.useImageCheck(n, api.Health{
			Interval:    check.Interval,
			Timeout:     check.Timeout,
			Threshold:   check.Threshold,
			GracePeriod: startPeriod,
		})

		return
	}

	check.Interval = cmp.Or(check.Interval, defaultInterval)
	check.Timeout = cmp.Or(check.Timeout, defaultTimeout)

	// Docker restarts no unhealthy container, so the check only decides readiness.
	s.result.Locate(s.ref(), "health", test.Position)
	s.apply(n, func(spec *api.AppSpec) { spec.Health = &api.Health{Ready: &check} })
}

func (s *service) useImageCheck(n *node, health api.Health) {
	health.FromImage = new(true)

	s.apply(n, func(spec *api.AppSpec) { spec.Health = &health })
	s.result.Report(
		n.Position,
		"unlike Docker, the cluster restarts %s if the HEALTHCHECK of the image keeps failing: "+
			"to avoid that, copy its command to health.ready.exec",
		importer.Subject(s.node.Name),
	)
}

// extendDeadline lets the first apply wait for a healthy container at least as long as Compose does.
func (s *service) extendDeadline(n *node, check api.Check, startPeriod api.Duration) {
	const (
		composeInterval = 30 * time.Second
		composeRetries  = 3
	)

	// The limits keep the product from overflowing.
	retries := min(cmp.Or(api.Deref(check.Threshold), composeRetries), 1000)
	interval := min(cmp.Or(check.Interval.D(), composeInterval), time.Hour)
	patience := min(startPeriod.D()+time.Duration(retries)*interval, time.Hour)

	if patience > api.DefaultDeadline.D() {
		deadline := api.Duration(fmt.Sprintf("%.0fm", math.Ceil(patience.Minutes())))
		s.apply(n, func(spec *api.AppSpec) { ensure(&spec.Update).Deadline = deadline })
	}
}

// readTest returns the command of a health check, or NONE.
func (s *service) readTest(n *node) []string {
	if n.IsSet() && n.Kind == importer.Scalar {
		return []string{"sh", "-c", n.Text()}
	}

	words := n.Texts()

	switch {
	case len(words) == 0:
		return nil
	case words[0] == "NONE":
		return words[:1]
	case words[0] == "CMD" && len(words) > 1:
		return words[1:]
	case words[0] == "CMD-SHELL" && len(words) > 1:
		return []string{"sh", "-c", strings.Join(words[1:], " ")}
	}

	n.Fail("must start with CMD or CMD-SHELL and have a command, or be NONE")

	return nil
}
