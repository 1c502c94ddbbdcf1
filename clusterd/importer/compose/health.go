package compose

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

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
		if s.needsHealth {
			s.spec.Health = &api.Health{FromImage: new(true)}
		}

		return
	}

	test := n.Get("test")
	command := s.readTest(test)

	if s.fix(n.Get("disable")).Bool() || slices.Equal(command, []string{"NONE"}) {
		n.Use()
		return
	}

	health := api.Health{
		Exec:        command,
		Interval:    s.readDuration(n.Get("interval")),
		Timeout:     s.readDuration(n.Get("timeout")),
		GracePeriod: s.readDuration(n.Get("start_period")),
	}

	if retries := s.fix(n.Get("retries")).Int(); retries > 0 {
		health.Threshold = &retries
	}

	if len(command) == 0 {
		health.FromImage = new(true)
	} else {
		health.Interval = cmp.Or(health.Interval, defaultInterval)
		health.Timeout = cmp.Or(health.Timeout, defaultTimeout)

		s.replaceOwnName(test, command)
		s.result.Locate(s.ref(), "health", test.Position)
	}

	s.apply(n, func(spec *api.AppSpec) { spec.Health = &health })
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

// replaceOwnName makes a check call localhost instead of its own service, which leads only to ready pods.
func (s *service) replaceOwnName(test *node, command []string) {
	names := append([]string{s.name}, s.aliases...) // they have no special characters
	name := "(?i:" + strings.Join(names, "|") + ")"

	// The same word can be a user or a program, as in pg_isready -U postgres.
	patterns := []string{
		`(://|@|/dev/tcp/|(?:^|\s)(?:-h|-H|--host|--hostname)[=\s]*["']?)` + name + `($|[^\w.-])`,
		`(^|[\s"'=,])` + name + `(:\d)`,
		`(\b(?:nc|ncat|curl|wget)\s(?:[^|;&]*\s)?)` + name + `($|[\s/])`,
	}

	const separator = "\f" // white space that commands do not have

	before := strings.Join(command, separator)

	after := before
	for _, pattern := range patterns {
		after = regexp.MustCompile(pattern).ReplaceAllString(after, "${1}localhost$2")
	}

	if words := strings.Split(after, separator); after != before && len(words) == len(command) {
		copy(command, words)
		test.Report("now calls localhost, because the name of the service leads only to healthy pods: " +
			"check that the program listens there")
	}
}
