package explain

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/objectlist"
)

func listObjectsWithProblems(cluster *Cluster) string {
	var names []string
	for _, p := range listProblems(cluster) {
		names = append(names, p.Object.String())
	}

	return strings.Join(names, " ")
}

func TestTheClockThatDiffersIsBlamed(t *testing.T) {
	// Each letter is a machine, and x one that differs from the server that it is compared with. s1 leads.
	for name, c := range map[string]struct{ servers, nodes, want string }{
		"one node of three":          {".", ".x.", "node/w2"},
		"half of the machines":       {".", "xx.", "node/w1 node/w2"},
		"the only node":              {".", "x", "node/w1"},
		"the only server":            {".", "xxx", "server/s1"},
		"a follower":                 {".x.", "x...", "server/s2"},
		"the leader":                 {".xx", "x.....", "server/s1"},
		"all nodes of three servers": {"...", "xx", "node/w1 node/w2"},
	} {
		t.Run(name, func(t *testing.T) {
			var objects []api.Any

			for i, state := range c.servers {
				s := &api.Server{Meta: api.Meta{Name: fmt.Sprint("s", i+1)}}
				s.Status = api.ServerStatus{Role: api.ServerVoter, ClockSkew: state == 'x'}

				if i == 0 {
					s.Status.Role = api.ServerLeader
				}

				objects = append(objects, s)
			}

			for i, state := range c.nodes {
				n := &api.Node{Meta: api.Meta{Name: fmt.Sprint("w", i+1)}}
				n.Status.Health.Verdict = api.VerdictReady

				if state == 'x' {
					n.Status.Health = api.NodeHealth{Verdict: api.VerdictNotReady, Reason: api.ReasonClockSkew}
				}

				objects = append(objects, n)
			}

			if got := listObjectsWithProblems(newCluster(api.Now(), objects...)); got != c.want {
				t.Errorf("got problems of %q, want %q", got, c.want)
			}
		})
	}
}

func TestWhatExpiresSaysSoInTime(t *testing.T) {
	now := api.Now()

	token := func(age, left, unusedFor time.Duration) *Cluster {
		t := &api.Token{Meta: api.Meta{Name: "ci", CreatedAt: now.Add(-age)}}
		t.Spec.ExpiresAt = now.Add(left)
		t.Status.LastUsed = now.Add(-unusedFor)

		return newCluster(now, t)
	}

	for name, c := range map[string]struct {
		cluster *Cluster
		want    string
	}{
		"token has a month":        {token(300*day, 30*day, 0), ""},
		"token has a week":         {token(300*day, 7*day, 0), "token/ci"},
		"token of a monthly job":   {token(300*day, 7*day, 30*day), "token/ci"},
		"token is not used":        {token(300*day, 7*day, 60*day), ""},
		"token for a week is new":  {token(day, 6*day, 0), ""},
		"token for a week ends":    {token(6*day, day, 0), "token/ci"},
		"token for an hour":        {token(55*time.Minute, 5*time.Minute, 0), ""},
		"token has expired":        {token(300*day, -day, 2*day), ""},
		"token that never expires": {newCluster(now, &api.Token{Meta: api.Meta{CreatedAt: now}}), ""},
		"authority has a year":     {&Cluster{Objects: objectlist.New(), Now: now, CAExpiresAt: now.Add(365 * day)}, ""},
		"authority has two months": {&Cluster{Objects: objectlist.New(), Now: now, CAExpiresAt: now.Add(60 * day)}, api.NetworkRef.String()},
	} {
		t.Run(name, func(t *testing.T) {
			if got := listObjectsWithProblems(c.cluster); got != c.want {
				t.Errorf("got problems of %q, want %q", got, c.want)
			}
		})
	}
}
