package explain

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestAdviceAfterPauseOnData(t *testing.T) {
	const (
		healthy = `{"image":"db:1","secrets":{"P":"db/password@1"}}`
		undo    = "clusterd rollout undo app/db -n shop"
		restart = "clusterd restart app/db -n shop"
	)

	for name, c := range map[string]struct{ spec, config, reason, want string }{
		"image":          {strings.Replace(healthy, "db:1", "db:2", 1), "1", "", undo},
		"config by name": {healthy, "2", "", undo},
		"secret":         {strings.Replace(healthy, "@1", "@2", 1), "1", "", restart},
		"restart":        {healthy, "1", api.ReasonRestart, restart},
		"replicas":       {`{"replicas":2,` + healthy[1:], "1", "", undo + " --to 3"},
		"undo":           {strings.Replace(healthy, "db:1", "db:0", 1), "1", api.ReasonUndo, undo + " --to 3"},
	} {
		a := &api.App{Kind: api.Apps.Name, Meta: api.Meta{Namespace: "shop", Name: "db"}}
		a.Status.History = []api.Rollout{{
			Generation: 3,
			Phase:      api.RolloutComplete,
			Spec:       []byte(healthy),
			Contents:   map[string]string{"config/db": "1"},
		}}
		a.Status.Rollout = api.Rollout{
			Phase:    api.RolloutPaused,
			Reason:   c.reason,
			Upgraded: []int{0},
			Spec:     []byte(c.spec),
			Contents: map[string]string{"config/db": c.config},
		}

		if got := UpgradedData(a, &a.Status.Rollout).Fix; !strings.HasSuffix(got, c.want) {
			t.Errorf("%s: got %q, want the command %q", name, got, c.want)
		}
	}
}

func TestRollbackNamesRestoredSettings(t *testing.T) {
	for name, c := range map[string]struct{ restored, released, want string }{
		"image":            {`{"image":"a","env":{"A":"1"}}`, `{"image":"b","env":{"A":"1","B":"2"}}`, ""},
		"value of secret":  {`{"secrets":{"K":"api/key@1"}}`, `{"secrets":{"K":"api/key@2"}}`, ""},
		"variable":         {`{"env":{"KEY":"leaked"}}`, `{"env":{"KEY":"new"}}`, "variable KEY"},
		"renamed key":      {`{"secrets":{"K":"api/old"}}`, `{"secrets":{"K":"api/new"}}`, "secret api/old"},
		"removed mount":    {`{"sidecars":{"s":{"mounts":{"/a":{"secret":"tls"}}}}}`, `{}`, "secret tls"},
		"removed identity": {`{"identities":{"aws":{}}}`, `{}`, "identity aws"},
		"security":         {`{}`, `{"security":{"user":"app"}}`, "security of container main"},
	} {
		a := &api.App{}
		a.Status.Rollout = api.Rollout{Number: 3, RollbackOf: 2, Spec: []byte(c.restored)}
		failed := &api.Rollout{Number: 2, Phase: api.RolloutRolledBack, Spec: []byte(c.released)}

		_, got, _ := strings.Cut(RestoredSettings(a, failed), ": ")
		names, advice, _ := strings.Cut(got, ".")

		if wantsAdvice := c.want != "" && name != "variable"; names != c.want || (advice != "") != wantsAdvice {
			t.Errorf("%s: got %q, want %q, and advice: %t", name, got, c.want, wantsAdvice)
		}
	}
}
