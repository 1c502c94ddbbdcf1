package explain

import (
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// This file has the problems of clocks, and of credentials that nothing renews.

const (
	day = 24 * time.Hour

	tokenWarning = 14 * day // before a token expires; at most a quarter of its life
	tokenInUse   = 35 * day // after its last use, which covers a monthly pipeline
	caWarning    = 90 * day // before the CA expires, because each user needs a copy of the next one
)

// findTokenProblem warns that a token which is in use expires soon. Logins and runs of Terraform get a new token by
// themselves, and one for at most a day is meant to end.
func findTokenProblem(t *api.Token, now time.Time) *api.Problem {
	life := t.Spec.ExpiresAt.Sub(t.Meta.CreatedAt)
	warnAt := t.Spec.ExpiresAt.Add(-min(tokenWarning, life/4))

	isLasting := t.Spec.Login == nil && !t.Spec.Joins() && life > day
	isEnding := now.After(warnAt) && now.Before(t.Spec.ExpiresAt)

	if !isLasting || !isEnding || now.Sub(t.Status.LastUsed) > tokenInUse {
		return nil
	}

	return &api.Problem{
		Reason:  api.ReasonExpiring,
		Message: "is in use, and expires at " + t.Spec.ExpiresAt.UTC().Format(time.RFC3339),
		Detail: "to keep the access, set a later expires_at in its clusterd_token, " +
			"or give its user a new token and delete this one",
	}
}

// findCAProblem warns that the cluster's certificate authority expires soon. expiresAt is zero if it is unknown.
func findCAProblem(expiresAt, now time.Time) *api.Problem {
	if expiresAt.IsZero() || expiresAt.Sub(now) > caWarning {
		return nil
	}

	return &api.Problem{
		Reason:  api.ReasonCertificateExpiring,
		Message: "relies on the cluster's CA, which expires at " + expiresAt.UTC().Format(time.RFC3339),
		Detail:  "run clusterd keys rotate authorities, and give the new ca.crt to everyone who uses the API",
	}
}

// findWrongClocks returns the problems of the servers whose clocks differ from those of the other machines, by name.
//
// The leader compares the other servers with its own clock, and each node compares itself with the server that it uses.
// So if the leader's clock is wrong, it is all the others that seem to differ.
func findWrongClocks(servers []*api.Server, nodes map[string]*api.Node) map[string]*api.Problem {
	var leader string
	var differing []string

	voters := 0

	for _, s := range servers {
		switch {
		case s.Status.Role == api.ServerLeader:
			leader = s.Meta.Name
		case s.Status.ClockSkew:
			differing = append(differing, s.Meta.Name)
		case s.Status.Role == api.ServerDead:
			continue
		}

		voters++
	}

	against := len(differing)

	// With several servers, only some nodes use the leader, so the votes of nodes would say little about it.
	if voters == 1 {
		for _, n := range nodes {
			if !n.Status.Health.Gone() {
				voters++
			}

			if n.Status.Health.Reason == api.ReasonClockSkew {
				against++
			}
		}
	}

	others := "that of the leader, " + leader

	if against > voters/2 {
		differing = []string{leader}
		others = fmt.Sprintf("those of %d other machines", against)
	}

	problems := map[string]*api.Problem{}
	for _, name := range differing {
		problems[name] = &api.Problem{
			Reason:  api.ReasonClockSkew,
			Message: "has a clock that differs from " + others,
			Detail:  "set up time synchronization on it, such as systemd-timesyncd. Nodes that use it are not ready until then",
		}
	}

	return problems
}
