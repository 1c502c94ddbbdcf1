package provider

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func TestServiceWaitsUntilItsAppListens(t *testing.T) {
	const never = time.Hour

	elsewhere := []string{"0.0.0.0:3000"}

	for name, c := range map[string]struct {
		closed     []int
		listeners  []string
		opensAfter time.Duration
		want       string
		wantAfter  time.Duration
	}{
		"open":                    {want: "success"},
		"port of another service": {closed: []int{9}, opensAfter: never, want: "success"},
		"elsewhere":               {[]int{80, 443}, elsewhere, never, "error", time.Minute},
		"debug port first":        {[]int{80, 443}, elsewhere, 40 * time.Second, "success", 40 * time.Second},
		"slow":                    {[]int{80, 443}, nil, 3 * time.Minute, "success", 3 * time.Minute},
		"nowhere":                 {[]int{80, 443}, nil, never, "error", 5 * time.Minute},
		"one of two":              {[]int{443}, []string{"0.0.0.0:80"}, never, "warning", time.Minute},
		"slow beside a sidecar":   {[]int{80, 443}, elsewhere, 3 * time.Minute, "success", 3 * time.Minute},
		"app declares it next":    {[]int{80, 443}, elsewhere, never, "warning", time.Minute},
		"app changes next":        {[]int{80, 443}, elsewhere, never, "warning", time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				meta := api.Meta{Namespace: "default", Name: "web"}
				app := &api.App{Kind: "App", Meta: meta, Effective: api.AppSpec{}.WithDefaults()}
				pod := &api.Pod{Kind: "Pod", Meta: meta, Status: api.PodStatus{Ready: true, ReadyAt: began}}

				serve := func(w http.ResponseWriter, r *http.Request) {
					var answer any = api.PodFacts{}

					switch {
					case strings.HasSuffix(r.URL.Path, "/apps/web"):
						answer = app
					case strings.HasSuffix(r.URL.Path, "/pods"):
						answer = map[string]any{"items": []*api.Pod{pod}}
					case time.Since(began) < c.opensAfter:
						answer = api.PodFacts{ClosedPorts: c.closed, Listeners: c.listeners}
					}

					_ = json.NewEncoder(w).Encode(answer)
				}

				fake := &cluster{client: client.InProcess(http.HandlerFunc(serve))}
				ports := map[string]api.ServicePort{"http": {Port: 80}, "https": {Port: 443}, "metrics": {Port: 90}}

				switch name {
				case "slow beside a sidecar":
					pod.Spec.Sidecars = map[string]api.Container{"proxy": {}}
				case "app declares it next":
					pod.Spec.Ports = map[string]api.Port{"old": "3000"}
				case "app changes next":
				default:
					fake.waiter.MarkWritten(app.Ref())
				}

				got := "success"

				f := awaitListening(t.Context(), fake,
					&api.Service{Meta: meta, Effective: api.ServiceSpec{App: "web", Ports: ports}})
				if f != nil {
					got = map[bool]string{true: "warning", false: "error"}[f.isWarning()]
				}

				took := time.Since(began)
				if got != c.want || took < c.wantAfter || took > c.wantAfter+c.wantAfter/10 {
					t.Errorf("got %s after %s, want %s after %s", got, took, c.want, c.wantAfter)
				}

				if f != nil && !strings.Contains(f.detail, strings.Join(c.listeners, ", ")) {
					t.Errorf("got %q, want where the pod listens", f.detail)
				}
			})
		})
	}
}
