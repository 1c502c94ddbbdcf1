package plan

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

var errRefused = errors.New("refused") // as of a program that is starting

// answer404 is the error of a program that has started.
type answer404 struct{}

func (answer404) Error() string { return "answered 404 Not Found" }
func (answer404) IsRejection()  {}

// Within the grace period, failures make a pod not ready but do not restart it.
func TestFailuresInGracePeriod(t *testing.T) {
	h := testPod().Spec.Health
	l := ContainerRecord{}
	for i := range 60 {
		at := noon.Add(time.Duration(i) * 500 * time.Millisecond)
		l.AddCheckResult(h, checkHealth, answer404{}, at, noon)

		most := 3
		if i >= 20 {
			most = 3 + i - 19
		}

		if l.Live.Failures > most || l.Ready.Failures != i+1 {
			t.Fatalf("%+v after %d checks, want all failures counted only for readiness", l, i)
		}
	}

	if l.decideRestart(h, noon).Message == "" {
		t.Errorf("not restarted after the grace period: %+v", l)
	}

	l.AddCheckResult(h, checkHealth, nil, noon, noon)

	if (l.Live != CheckResults{Passed: true}) || (l.Ready != CheckResults{Passed: true}) {
		t.Errorf("after a success: %+v, want both checks passed", l)
	}
}

// A program that has not answered yet may need minutes to start. After that, it is restarted,
// and the error names the settings for even slower ones.
func TestSlowStart(t *testing.T) {
	h := testPod().Spec.Health
	l := ContainerRecord{}
	at := noon
	for l.decideRestart(h, at).Message == "" {
		at = at.Add(2 * time.Second)
		l.AddCheckResult(h, checkHealth, errRefused, at, noon)
	}

	if took := at.Sub(noon); took < startupTime || took > startupTime+30*time.Second {
		t.Errorf("restarted after %s, want shortly after startupTime", took)
	}

	got := l.decideRestart(h, at).Advice
	if !strings.HasSuffix(got, "; if it needs more time to start, set health.start, or increase health.grace_period") {
		t.Errorf("the advice is %q, want the settings for a slow start", got)
	}
}

// Start checks run often at first, but only one failure per interval counts. So a container
// has the time to start that its author declared.
func TestStartCheckFailuresPerInterval(t *testing.T) {
	ten := 10
	h := &api.Health{Start: &api.Check{HTTP: "/", Interval: "5s", Threshold: &ten}}

	l := ContainerRecord{}
	f := CheckState{}
	at := noon
	for l.decideRestart(h, at).Message == "" {
		at = f.nextAt(noon, f.startupDelay(5*time.Second))
		l.AddCheckResult(h, checkStart, errRefused, at, noon)
		f.Count = f.Count + 1
		f.LastAt = at
	}

	if took := at.Sub(noon); took < 45*time.Second || took > 51*time.Second {
		t.Errorf("given up after %s, want 45s to 51s", took)
	}
}

// Ready and live checks count their failures separately.
func TestChecksCountSeparately(t *testing.T) {
	three := 3

	h := &api.Health{
		Ready: &api.Check{HTTP: "/r", Interval: "1s", Threshold: &three},
		Live:  &api.Check{HTTP: "/l", Interval: "1s", Threshold: &three},
	}
	var l ContainerRecord
	for i := range 3 {
		at := noon.Add(time.Duration(i) * time.Second)
		l.AddCheckResult(h, checkReady, errRefused, at, noon)
		l.AddCheckResult(h, checkLive, nil, at, noon)
	}

	if l.Ready.Failures != 3 || l.Live.Failures != 0 || l.decideRestart(h, noon).Message != "" {
		t.Errorf("%+v, want three failures only of the ready check", l)
	}

	for i := range 3 {
		l.AddCheckResult(h, checkLive, errRefused, noon.Add(time.Duration(10+i)*time.Second), noon)
	}

	got := l.decideRestart(h, noon)
	// without advice, because it has started
	if got != (Termination{RequestedAt: noon, Message: "3 live checks failed in a row: refused"}) {
		t.Errorf("got %+v, want a restart after three live checks", got)
	}
}

// Checks run often until the first success, and then at their interval.
func TestNextCheck(t *testing.T) {
	f := CheckState{}
	if got := f.nextAt(noon, f.startupDelay(2*time.Second)); got != noon {
		t.Errorf("the first is at %s, want the start", got)
	}

	f.LastAt = noon
	for count, want := range map[int]time.Duration{
		1:  100 * time.Millisecond,
		2:  200 * time.Millisecond,
		5:  1600 * time.Millisecond,
		6:  2 * time.Second,
		50: 2 * time.Second,
	} {
		t.Run(fmt.Sprintf("after %d checks", count), func(t *testing.T) {
			f.Count = count
			if got := f.nextAt(noon, f.startupDelay(2*time.Second)).Sub(noon); got != want {
				t.Errorf("after %d checks: %s, want %s", count, got, want)
			}
		})
	}

	f.Count = 1
	if got := f.nextAt(noon, 2*time.Second).Sub(noon); got != 2*time.Second {
		t.Errorf("once healthy: %s, want 2s", got)
	}
}
