package inspect

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestWhyPrintsEachCauseOnce(t *testing.T) {
	missing := func(pod string) api.Finding {
		return api.Finding{Cause: api.Cause{Reason: api.ReasonImageUnavailable, Message: "no such image", Pod: pod}}
	}
	crash := func(pod, after, log string) api.Finding {
		return api.Finding{Cause: api.Cause{
			Reason:   api.ReasonCrashLoop,
			Message:  "main exited after " + after,
			Pod:      pod,
			ExitCode: new(1),
			Log:      []string{log},
		}}
	}

	var out strings.Builder

	printExplanation(&out, api.Explanation{
		Causes: []api.Finding{
			missing("web-0"),
			crash("web-1", "5ms", "no database"),
			missing("web-2"),
			crash("web-3", "7ms", "no database"),
			crash("web-4", "7ms", "no license"),
		},
		Events:      []api.Event{{Message: "generation 1 failed: no such image"}},
		LoggedError: &api.LoggedError{Log: []string{"no stock"}},
	}, "Last change")

	for _, want := range []string{
		"no such image", "no database", "no license", "no stock", "Last change",
		"Also affected: web-2.", "Also affected: web-3.", "generation 1 failed",
	} {
		if n := strings.Count(out.String(), want); n != 1 {
			t.Errorf("got %q %d times, want it once:\n%s", want, n, &out)
		}
	}
}

func TestWhyDoesNotRepeatItsHeadline(t *testing.T) {
	var out strings.Builder

	printExplanation(&out, api.Explanation{
		Summary: "main exited. The primary is db-1",
		Causes:  []api.Finding{{Cause: api.Cause{Message: "main exited", Pod: "web-0"}, Fix: "Read the log."}},
	}, "")

	if want := "is db-1\nPod web-0.\nFix: Read the log.\n"; strings.Count(out.String(), "main exited") != 1 ||
		!strings.HasSuffix(out.String(), want) {
		t.Errorf("got %q, want the message once, and %q at the end", &out, want)
	}
}
