package app

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestStartOnDataPauses fails a release by its deadline, and checks whether the previous version comes back.
func TestStartOnDataPauses(t *testing.T) {
	const (
		volume   = `"mounts":{"/data":{"volume":"data"}}`
		newInit  = `"init":[{"name":"first",` + volume + `}]` // it has the image of the main container
		sameInit = `"init":[{"name":"first","image":"busybox:1",` + volume + `}]`

		mainRuns   = `{"phase":"running","containers":{"main":{"state":"running"}}}`
		mainExited = `{"phase":"starting","containers":{"main":{"state":"waiting","last":{"code":1}}}}`
		initExited = `{"phase":"starting","containers":{"first":{"state":"exited"}}}`
		pulls      = `{"phase":"starting","containers":{"main":{"state":"waiting","reason":"pulling"}}}`
	)

	for name, c := range map[string]struct {
		fields, status string
		pauses         bool
	}{
		"running":                  {volume, mainRuns, true},
		"exited at once":           {volume, mainExited, true},
		"pod has ended":            {volume, `{"phase":"failed","containers":{"main":{"last":{"code":1}}}}`, true},
		"node died without report": {volume, `{"reason":"` + string(api.ReasonUnreachable) + `"}`, true},
		"host directory":           {`"mounts":{"/data":{"host":"/srv/data"}}`, mainExited, true},
		"stateful":                 {`"stateful":{}`, mainExited, true},
		"init container":           {newInit, initExited, true},

		"image is not there":       {volume, pulls, false},
		"member without its image": {`"stateful":{}`, pulls, false},
		"pod has ended unstarted":  {volume, `{"phase":"failed","containers":{"main":{"state":"exited"}}}`, false},
		"unchanged init container": {sameInit, initExited, false},
		"init without the volume":  {volume + `,"init":[{"name":"first"}]`, initExited, false},
		"read-only volume":         {`"mounts":{"/data":{"volume":"data","read_only":true}}`, mainRuns, false},
		"rollback is declared":     {volume + `,"update":{"on_failure":"rollback"}`, mainRuns, false},
		"missing command": {
			volume,
			`{"fatal":{"reason":"cannot_start","container":"main"},"containers":{"main":{"last":{"code":127}}}}`,
			false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			g := givenApp{
				Spec:   fmt.Appendf(nil, `{"image":"db:2",%s}`, c.fields),
				Before: fmt.Appendf(nil, `{"image":"db:1",%s}`, c.fields),
				Since:  new(900.0),
				Pods:   []plantest.Pod{{Name: "web-0", Node: "w1", Age: 890, Ordinal: new(0)}},
				Nodes:  []givenNode{{Name: "w1"}},
			}
			app := g.build()
			app.Effective = app.Spec.Resolve(nil, nil)
			app.Status.Rollout.Revision = app.Effective.Revision(nil, time.Time{})
			s := g.state(app)

			pod := s.Pods[0]
			pod.Spec.PodTemplate = app.Effective.PodTemplate
			pod.Status = api.PodStatus{}

			if err := json.Unmarshal([]byte(c.status), &pod.Status); err != nil {
				t.Fatal(err)
			}

			want := api.RolloutRolledBack
			if c.pauses {
				want = api.RolloutPaused
			}

			p := ComputePlan(app, s)
			if got := p.Status.RolloutOf(2).Phase; got != want {
				t.Errorf("got the phase %s, want %s:\n%s", got, want, p)
			}
		})
	}
}
