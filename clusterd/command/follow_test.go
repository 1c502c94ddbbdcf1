package command

import (
	"io"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// testFollowEnds checks that logs -f ends with the run or app that it follows, and reports
// the reason for each wait.
func testFollowEnds(t *testing.T, c *testcluster.Cluster) {
	jobs := client.Of(c.Client(), api.Jobs)
	job := func(name string, spec api.JobSpec, args ...string) {
		t.Helper()
		spec.Container = api.Container{Image: "toolbox", Program: api.Program{Args: args}}

		_, err := jobs.Create(t.Context(), &api.Job{
			Meta: api.Meta{Name: name, Namespace: api.DefaultNamespace},
			Spec: spec,
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	job("good", api.JobSpec{}, "print=hello", "wait=500ms", "exit=0")
	job("bad", api.JobSpec{Retries: new(1)}, "print=hello", "exit=3")
	job("nightly", api.JobSpec{Schedule: "0 0 1 1 *"}, "print=hello", "wait=500ms", "exit=3")

	if out := ok(t, "job", "run", "nightly", "--no-wait", "-n", "default"); !strings.HasSuffix(out,
		" running; to see its logs: clusterd logs -f job/nightly -n default\n") {
		t.Errorf("job run: got %q, want the command that follows its logs", out)
	}

	job("late", api.JobSpec{Suspend: new(true)}, "print=hello", "exit=0")

	for _, want := range []struct {
		name        string
		code, lines int
		note        string
	}{
		{"good", 0, 1, ""},
		{"bad", 3, 2, "failed"}, // the second pod is the retry
		{"bad", 3, 2, "failed"}, // the run ended earlier
		{"nightly", 3, 3, "failed"},
		{"nightly", 3, 3, "failed"}, // the run ended, but is recent
	} {
		r := clusterd("", "logs", "-f", "job/"+want.name)
		if r.code != want.code || strings.Count(r.out, "hello\n") != want.lines || !strings.Contains(r.err, want.note) {
			t.Errorf("logs -f job/%s: want exit code %d and %d lines, got %+v", want.name, want.code, want.lines, r)
		}
	}

	refused(t, "failed", "job", "run", "bad")
	prints(t, " succeeded; ", "job", "run", "good")

	// While there is no pod, the command reports what it waits for. It ends when the job or
	// app is deleted.
	deleted := map[string]int{"job/late": 1, "app/short": 0}

	app := &api.App{
		Meta: api.Meta{Name: "short", Namespace: api.DefaultNamespace},
		Spec: api.AppSpec{
			PodTemplate: api.PodTemplate{Container: api.Container{Image: "toolbox", CPU: "9999"}},
			Replicas:    new(1),
		},
	}

	if _, err := client.Of(c.Client(), api.Apps).Create(t.Context(), app); err != nil {
		t.Fatal(err)
	}

	type end struct {
		what string
		result
	}

	ends := make(chan end)
	for what := range deleted {
		errOut, w := io.Pipe()

		go func() {
			code := Main([]string{"logs", "-f", what}, strings.NewReader(""), io.Discard, withoutDelayNotes{w})
			w.Close()
			ends <- end{what, result{code: code}}
		}()

		buf := make([]byte, 1000)
		n, err := errOut.Read(buf)
		if text := string(buf[:n]); err != nil || !strings.HasPrefix(text, "waiting for ") {
			t.Errorf("logs -f %s printed %q (%v), want the reason why it waits", what, text, err)
		}

		go func() { _, _ = io.Copy(io.Discard, errOut) }()
		ok(t, "delete", what)
	}

	for range deleted {
		e := testkit.Receive(t, "logs -f ends after the deletion", ends)
		if e.code != deleted[e.what] {
			t.Errorf("logs -f %s: exit code %d after the deletion, want %d", e.what, e.code, deleted[e.what])
		}
	}

	job("hangs", api.JobSpec{}, "print=hello", "wait=1h")
	checkCancel(t, c)

	ok(t, "delete", "job/hangs")
	ok(t, "delete", "job/good")
	ok(t, "delete", "job/bad")
	ok(t, "delete", "job/nightly")
}

// checkCancel checks that the deletion of a job's pod returns, whether the pod runs or has ended, and that job
// cancel ends a run that hangs.
func checkCancel(t *testing.T, c *testcluster.Cluster) {
	awaitRunning := func(name string) {
		testkit.Eventually(t, name+" runs", func() bool {
			pod, err := client.Of(c.Client(), api.Pods).Get(t.Context(), api.DefaultNamespace, name)
			return err == nil && pod.Status.Phase == api.PhaseRunning
		})
	}

	ok(t, "delete", "pod/good-1-0-0")
	awaitRunning("hangs-1-0-0")
	ok(t, "delete", "pod/hangs-1-0-0")
	awaitRunning("hangs-1-0-1")

	if r := clusterd("", "job", "cancel", "hangs", "--run", "hangs-2"); r.code != 1 {
		t.Errorf("job cancel of another run: got %+v, want exit code 1", r)
	}

	if got, want := ok(t, "job", "cancel", "hangs"), "run hangs-1 cancelled\n"; got != want {
		t.Errorf("job cancel: got %q, want %q", got, want)
	}

	if r := clusterd("", "job", "cancel", "hangs"); r.code != 1 || !strings.Contains(r.err, "no run is in progress") {
		t.Errorf("second job cancel: got %+v, want exit code 1, because no run is in progress", r)
	}
}
