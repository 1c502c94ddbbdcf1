package console

import (
	"maps"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestListURLs(t *testing.T) {
	for name, tc := range map[string]struct {
		route api.RouteSpec
		want  map[string]string
	}{
		"the shortest path of each service": {
			route: api.RouteSpec{
				Hosts:   []string{"*.shop.test", "shop.test"},
				Service: "web",
				Paths: map[string]api.RoutePath{
					"images":   {Service: "resize", Pattern: `.*\.png`},
					"/about":   {},
					"/api":     {Service: "api"},
					"/graphql": {Service: "api"},
					"/beta":    {Service: "next", When: &api.RouteWhen{Headers: map[string]string{"Beta": "1"}}},
				},
			},
			want: map[string]string{"web": "https://shop.test", "api": "https://shop.test/api"},
		},
		"without TLS": {
			route: api.RouteSpec{Hosts: []string{"shop.test"}, Service: "web", HTTP: api.HTTPOnly},
			want:  map[string]string{"web": "http://shop.test"},
		},
		"only a wildcard": {route: api.RouteSpec{Hosts: []string{"*.shop.test"}, Service: "web"}},
	} {
		if got := listURLs(tc.route.WithDefaults()); !maps.Equal(got, tc.want) {
			t.Errorf("%s: got %v, want %v", name, got, tc.want)
		}
	}
}

func TestJobShowsItsLastRealRunAndNoNextOneWhileSuspended(t *testing.T) {
	job := &api.Job{
		Spec:   api.JobSpec{Suspend: new(true)},
		Status: api.JobStatus{Next: api.Now(), Runs: []api.Run{{Phase: api.RunSkipped}, {Phase: api.RunFailed}}},
	}

	if got := summarizeJob(job).(jobSummary); got.Last.Phase != api.RunFailed || !got.Next.IsZero() {
		t.Errorf("got the last run %s and the next one at %s, want a failed one and none", got.Last.Phase, got.Next)
	}
}

func TestVolumeHasItsRealSizeAndOnlyAMeasuredUsage(t *testing.T) {
	for name, tc := range map[string]struct {
		data  api.VolumeData
		size  int64
		usage string
	}{
		"not created":   {api.VolumeData{}, 400 << 20, ""},
		"not measured":  {api.VolumeData{Size: "400Mi"}, 400 << 20, ""},
		"waits to grow": {api.VolumeData{Size: "200Mi", SpacePercent: 84, InodesPercent: 1}, 200 << 20, "84%"},
		"many files":    {api.VolumeData{Size: "400Mi", SpacePercent: 1, InodesPercent: 67}, 400 << 20, "67% of inodes"},
	} {
		spec := api.VolumeSpec{Size: "400Mi"}
		volume := &api.Volume{Spec: spec, Effective: spec, Status: api.VolumeStatus{Data: tc.data}}

		if got := summarizeVolume(volume).(volumeSummary); got.Size != tc.size || got.Usage != tc.usage {
			t.Errorf("%s: got %d bytes and %q, want %d and %q", name, got.Size, got.Usage, tc.size, tc.usage)
		}
	}
}

func TestBriefPodTellsWhetherItHasALogAndAShell(t *testing.T) {
	for _, tc := range []struct {
		phase            api.Phase
		reason           api.Reason
		hasLog, hasShell bool
	}{
		{api.PhasePending, "", false, false},
		{api.PhaseStarting, api.ReasonImageUnavailable, false, false},
		{api.PhaseStarting, api.ReasonCrashLoop, true, false}, // of an init container
		{api.PhaseRunning, api.ReasonUnhealthy, true, true},
		{api.PhaseRunning, api.ReasonCrashLoop, true, false},
		{api.PhaseSucceeded, "", true, false},
	} {
		pod := &api.Pod{Spec: api.PodSpec{Node: "w1"}, Status: api.PodStatus{Phase: tc.phase, Reason: tc.reason}}
		if hasStarted(pod) != tc.hasLog || isRunning(pod) != tc.hasShell {
			t.Errorf("%+v: got a log: %t, a shell: %t", tc, hasStarted(pod), isRunning(pod))
		}
	}
}
