package plan

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

func TestTimingOfImageCheck(t *testing.T) {
	const huge = math.MaxInt64

	for name, test := range map[string]struct {
		image    runtime.ImageCheck
		declared api.Health
		want     string // interval, timeout, grace period and threshold
	}{
		"defaults": {want: "30s 30s 10s 3"},
		"of the image": {
			image: runtime.ImageCheck{Interval: time.Minute, Timeout: 3 * time.Second, StartPeriod: time.Hour, Retries: 5},
			want:  "1m0s 3s 1h0m0s 5",
		},
		"declared": {
			image:    runtime.ImageCheck{Interval: time.Minute, Timeout: time.Minute, StartPeriod: time.Minute, Retries: 5},
			declared: api.Health{Interval: "2s", Timeout: "500ms", GracePeriod: "0s", Threshold: new(1)},
			want:     "2s 500ms 0s 1",
		},
		"tiny": {image: runtime.ImageCheck{Interval: 1, Timeout: 1, StartPeriod: 1, Retries: 1}, want: "1s 1s 1s 1"},
		"negative": {
			image: runtime.ImageCheck{Interval: -1, Timeout: -1, StartPeriod: -1, Retries: -1},
			want:  "30s 30s 10s 3",
		},
		"huge": {
			image: runtime.ImageCheck{Interval: huge, Timeout: huge, StartPeriod: huge, Retries: math.MaxInt},
			want:  "1h0m0s 10m0s 1h0m0s 100",
		},
	} {
		t.Run(name, func(t *testing.T) {
			test.image.Command = []string{"up"}

			label, err := EncodeImageCheck("web:1", test.image)
			if err != nil {
				t.Fatal(err)
			}

			h := addImageCheck(&test.declared, runtime.Status{Labels: map[string]string{LabelImageCheck: label}})
			if got := fmt.Sprintf("%s %s %s %d", h.Interval, h.Timeout, h.GracePeriod, *h.Threshold); got != test.want {
				t.Errorf("got %s, want %s", got, test.want)
			}
		})
	}
}

// Escapes make a short command longer than a label may be.
func TestImageCheckFitsIntoLabel(t *testing.T) {
	_, err := EncodeImageCheck("web:1", runtime.ImageCheck{Command: []string{strings.Repeat("\x01", 1000)}})
	if !errors.Is(err, runtime.ErrCannotStart) {
		t.Errorf("got %v, want %v", err, runtime.ErrCannotStart)
	}
}
