//go:build linux

package node

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
)

func TestOnlyRunningPodsWithReplacementAreProtected(t *testing.T) {
	view := func(namespace, revision string, created int64, phase api.Phase) pod.View {
		ref := api.Pods.Ref(namespace, "")
		return pod.View{Ref: ref, App: "web", Revision: revision, CreatedAt: time.Unix(created, 0), Phase: phase}
	}

	got := slices.Sorted(maps.Keys(findReplaced(map[string]pod.View{
		"old":                view("shop", "a", 1, api.PhaseRunning),
		"stopping":           view("shop", "a", 2, api.PhaseStopping),
		"new":                view("shop", "b", 3, api.PhasePending),
		"of another team":    view("blog", "a", 1, api.PhaseRunning),
		"failed replacement": view("blog", "b", 2, api.PhaseFailed),
	})))
	if want := []string{"old"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestScoresFollowTheEndOfALoan(t *testing.T) {
	pods := func(isBorrowing bool) map[string]pod.View {
		return map[string]pod.View{"new": {Containers: map[string]pod.Run{api.MainContainer: {Borrowing: isBorrowing}}}}
	}

	during, after := hasNewRoles(pods(true), pods(true)), hasNewRoles(pods(true), pods(false))
	if during || !after {
		t.Errorf("got an update during the loan: %t, at its end: %t, want one only at its end", during, after)
	}
}
