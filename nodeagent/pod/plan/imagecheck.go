package plan

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// With health.from_image, each run (start) of a container stores the image's HEALTHCHECK in a label. So it keeps the
// check when the tag moves to another image, or a restarted agent has lost its checkpoint or cannot ask the registry.

// maxLabel is the size in bytes that runtimes accept for the value of a label.
const maxLabel = 4000

// EncodeImageCheck returns the value of LabelImageCheck for a new run. The error is a runtime.SettingError if the
// image has no usable check.
func EncodeImageCheck(image string, check runtime.ImageCheck) (string, error) {
	var label strings.Builder

	encoder := json.NewEncoder(&label)
	encoder.SetEscapeHTML(false) // shell commands have many & and >

	if err := encoder.Encode(check); err != nil {
		return "", err
	}

	var problem string

	switch {
	case check.Problem != "":
		problem = fmt.Sprintf("the HEALTHCHECK of image %s %s", image, check.Problem)
	case len(check.Command) == 0:
		problem = fmt.Sprintf("image %s has no HEALTHCHECK", image)
	case label.Len() > maxLabel:
		problem = fmt.Sprintf("the HEALTHCHECK of image %s takes more than %d bytes as JSON", image, maxLabel)
	default:
		return strings.TrimSpace(label.String()), nil
	}

	return "", &runtime.SettingError{
		Field:   "health.from_image",
		Message: problem,
		Advice:  "replace from_image with http, tcp, exec or grpc, or remove health",
	}
}

// addImageCheck returns the health checks of a run: the declared ones, completed with the check of its image.
func addImageCheck(declared *api.Health, run runtime.Status) *api.Health {
	label, isFromImage := run.Labels[LabelImageCheck]
	if declared == nil || !isFromImage {
		return declared
	}

	var check runtime.ImageCheck
	if json.Unmarshal([]byte(label), &check) != nil {
		return declared // not expected, because EncodeImageCheck has written the label
	}

	// The defaults are Docker's, for which the check was written. The limits protect the node from the image.
	// Only the grace period defaults to our own 10 seconds, like health.grace_period.
	const (
		dockerDuration = 30 * time.Second
		dockerRetries  = 3
		maxRetries     = 100
	)

	h := *declared
	h.Exec = check.Command
	h.Interval = cmp.Or(h.Interval, boundDuration(check.Interval, dockerDuration, time.Hour))
	h.Timeout = cmp.Or(h.Timeout, boundDuration(check.Timeout, dockerDuration, 10*time.Minute))
	h.GracePeriod = cmp.Or(h.GracePeriod, boundDuration(check.StartPeriod, 10*time.Second, time.Hour))

	if h.Threshold == nil {
		h.Threshold = new(min(cmp.Or(max(check.Retries, 0), dockerRetries), maxRetries))
	}

	return &h
}

// boundDuration returns a duration of an image between a second and most, or fallback if it is not positive.
func boundDuration(d, fallback, most time.Duration) api.Duration {
	if d <= 0 {
		d = fallback
	}

	return api.Duration(min(max(d, time.Second), most).String())
}

// health returns the health checks of the current run of a container, or nil.
func (s *state) health(name string) *api.Health {
	run, _ := s.currentRun(name)
	return HealthOf(s.pod, s.spec(name).Health, run)
}
