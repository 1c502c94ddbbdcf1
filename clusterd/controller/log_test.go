package controller

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// serveLogTails answers each request for the log of a pod with the name of the container.
func serveLogTails(_ *testCluster, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasSuffix(r.URL.Path, "/log-tail") {
			next.ServeHTTP(w, r)
			return
		}

		_ = json.NewEncoder(w).Encode(api.LogTail{Log: []string{"log of " + r.FormValue("container")}})
	})
}

func TestHangingPodsFailWithTheirLog(t *testing.T) {
	runCluster(t, 1, serveLogTails, func(tc *testCluster) {
		tc.completeApp("web", `{"image":"good:1"}`)

		release := tc.rollOut("web", `{"image":"never:1","update":{"deadline":"30s"}}`, 2*time.Minute)
		run := tc.runJob("mend", `{"image":"slow:1","deadline":"30s"}`, 2*time.Minute)

		for name, cause := range map[string]*api.Cause{"release": release.Cause, "run": run.Cause} {
			if c := api.Deref(cause); c.Reason != api.ReasonDeadline || len(c.Log) == 0 {
				t.Errorf("%s: got the cause %+v, want the deadline with log lines", name, c)
			}
		}
	})
}

func TestHangingInitContainerGivesItsLog(t *testing.T) {
	runCluster(t, 1, serveLogTails, func(tc *testCluster) {
		tc.applyJob("mend", `{"image":"slow:1","deadline":"30s","init":[{"name":"wait","image":"slow:1"}]}`)
		time.Sleep(10 * time.Second)

		pod := tc.listPodsOfJob("mend")[0]
		pod.Status.Containers = map[string]api.ContainerStatus{"wait": {State: api.ContainerRunning}}

		if _, err := client.Of(tc.client, api.Pods).PutStatus(tc.ctx, pod); err != nil {
			t.Fatal(err)
		}

		c := api.Deref(tc.waitForRun("mend", 1, time.Minute).Cause)
		if c.Container != "wait" || !slices.Equal(c.Log, []string{"log of wait"}) {
			t.Errorf("got the cause %+v, want the container wait with its log", c)
		}
	})
}
