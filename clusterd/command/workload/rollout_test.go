package workload

import (
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/follow"
)

func TestAbortThatComesTooLateFails(t *testing.T) {
	inProgress := api.Rollout{Number: 2, Generation: 2, Phase: api.RolloutInProgress}

	for name, c := range map[string]struct {
		atWrite   api.Rollout
		wantError bool
	}{
		"in time":  {inProgress, false},
		"repeated": {api.Rollout{Number: 2, Phase: api.RolloutFailed, Cause: &api.Cause{Reason: api.ReasonAborted}}, false},
		"complete": {api.Rollout{Number: 2, Phase: api.RolloutComplete}, true},
		"outdated": {api.Rollout{Number: 2, Generation: 1, Phase: api.RolloutInProgress}, true},
		"replaced": {api.Rollout{Number: 3, Generation: 2, Phase: api.RolloutInProgress}, true},
	} {
		t.Run(name, func(t *testing.T) {
			meta := api.Meta{Namespace: "default", Name: "web", Generation: 2}
			server := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Type", "application/json")
				_ = json.NewEncoder(w).Encode(api.App{Meta: meta, Status: api.AppStatus{Rollout: c.atWrite}})
			})
			command := &appCommand{
				Env:    &cli.Env{Out: io.Discard, NoWait: true},
				client: client.InProcess(server),
				app:    &api.App{Meta: meta, Status: api.AppStatus{Rollout: inProgress}},
			}

			if err := command.abort(t.Context()); (err != nil) != c.wantError {
				t.Errorf("abort() = %v, want an error: %t", err, c.wantError)
			}
		})
	}
}

func TestCompleteRolloutWarnsOfFailedRequests(t *testing.T) {
	const warning = "9 of 20 requests to the new pods failed"

	var stderr strings.Builder

	command := &appCommand{Env: cli.New(nil, io.Discard, &stderr), result: io.Discard}
	err := command.reportResult(follow.RolloutState{
		Outcome: follow.Done,
		App:     &api.App{Meta: api.Meta{Namespace: "default", Name: "web"}},
		Rollout: &api.Rollout{Phase: api.RolloutComplete, Checks: &api.RolloutChecks{Warning: warning}},
	})

	if got := stderr.String(); err != nil || !strings.HasPrefix(got, "Warning: ") || !strings.Contains(got, warning) {
		t.Errorf("got %q and the error %v, want the warning %q", got, err, warning)
	}
}
