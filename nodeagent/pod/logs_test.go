package pod

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/content"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// Log lines end up in describe and in Terraform, so they must not control a terminal.
func TestLogTailHasNoControlCodes(t *testing.T) {
	path := filepath.Join(t.TempDir(), "0.log")

	w, err := logfile.Open(path)
	if err != nil {
		t.Fatal(err)
	}

	for _, text := range []string{"\x1b[1;31merror:\x1b[0m grün", "\x1b]0;title\x07bye\r", "a\tb\u009b2Jc"} {
		w.Print("stderr", text)
	}

	if err := w.Close(); err != nil {
		t.Fatal(err)
	}

	got := new(Config).readLogTail(&api.Pod{}, api.MainContainer, path)
	if want := []string{"error: grün", "bye", "a\tb2Jc"}; !slices.Equal(got, want) {
		t.Errorf("log tail = %q, want %q", got, want)
	}
}

// fakeContents has the same values for every pod.
type fakeContents struct {
	Contents
	values content.Values
}

func (c fakeContents) Cached(*api.Pod) content.Values { return c.values }

// failingCommand is a runtime in which every command prints a text and fails.
type failingCommand struct {
	runtime.Runtime
	output string
}

func (r failingCommand) Exec(_ context.Context, _ string, _ []string, _ bool, streams runtime.ExecIO) (int, error) {
	_, err := streams.Stderr.Write([]byte(r.output))
	return 1, err
}

// Users who may read the status of a pod may not read its secrets.
func TestStatusHasNoSecrets(t *testing.T) {
	const value = "correct-horse-battery-staple"
	w := &worker{cfg: &Config{Contents: fakeContents{values: content.Values{"secret/db": {"password": {Text: value}}}}}}
	w.observed.StartErrors = map[string]plan.StartError{}
	w.observed.LogTails = map[string][]string{}
	check := func(from, text, want string) {
		if !strings.Contains(text, want) || strings.Contains(text, value[:6]) ||
			strings.Contains(text, value[len(value)-6:]) {
			t.Errorf("%s: got %q, want %q without the secret", from, text, want)
		}
	}

	path := filepath.Join(t.TempDir(), "0.log")

	log, err := logfile.Open(path)
	if err != nil {
		t.Fatal(err)
	}

	log.Print("stderr", strings.Repeat("x", 390)+value) // is cut within the value

	if err := log.Close(); err != nil {
		t.Fatal(err)
	}

	check("long log line", strings.Join(w.cfg.readLogTail(&w.pod, api.MainContainer, path), "\n"), "x(secret)")

	for name, output := range map[string]string{
		"short": "login with " + value + " failed\n",
		"long":  value + strings.Repeat("x", 385),
	} {
		w.cfg.Runtime = failingCommand{output: output}
		err := w.cfg.exec(t.Context(), &w.pod, "main", []string{"check"}, time.Minute)
		check(name+" output of a health check", err.Error(), "»: exited with code 1: «")
	}

	w.pod.Spec.Command = []string{"/bin/$(PASSWORD)"}
	w.setStartError(plan.Step{Container: api.MainContainer},
		fmt.Errorf("%w: exec: \"/bin/%s\": no such file", runtime.ErrCannotStart, value))
	check("program that does not exist", w.observed.StartErrors[api.MainContainer].Error, "/bin/(secret)")
	// Without a reference, the text has only what the spec has.
	w.pod.Spec.Command = []string{value}
	w.setStartError(plan.Step{Container: api.MainContainer}, fmt.Errorf("%w: exec: %q", runtime.ErrCannotStart, value))

	if text := w.observed.StartErrors[api.MainContainer].Error; !strings.Contains(text, value) {
		t.Errorf("the declared program is not in %q", text)
	}
}

func TestNoPartOfASecretStaysInALine(t *testing.T) {
	c := &Config{Contents: fakeContents{values: content.Values{"secret/db": {
		"key":  {Text: "first-line\r\nsecond-line\n"},
		"user": {Text: "postgres"},
		"url":  {Text: "postgres:hunter2@db"},
	}}}}

	got := c.redactSecrets(&api.Pod{}, []string{"key: first-line", "second-line", "open postgres:hunter2@db"})
	if want := []string{"key: (secret)", "(secret)", "open (secret)"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestEncodedSecretsAreRedacted(t *testing.T) {
	const password = `p@ss "w/rd"<?>~~~`

	key := strings.Repeat("0123456789abcdefg", 9)
	c := &Config{Contents: fakeContents{values: content.Values{"secret/db": {"a": {Text: password}, "b": {Text: key}}}}}
	encode := func(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }

	for name, test := range map[string]struct{ line, want string }{
		"base64":            {"got " + encode(password) + ".", "got (secret)."},
		"basic auth":        {"Basic " + encode("user:"+password), "Basic (secret)"},
		"in a path":         {"GET /a/" + base64.RawURLEncoding.EncodeToString([]byte(password)), "GET (secret)"},
		"a wrapped line":    {encode(key)[76:152], "(secret)"},
		"password of a URL": {"db://u:p%40ss%20%22w%2Frd%22%3C%3F%3E~~~@db", "db://u:(secret)@db"},
		"query":             {"?p=p%40ss+%22w%2Frd%22%3C%3F%3E~~~", "?p=(secret)"},
		"JSON":              {`{"p":"p@ss \"w/rd\"<?>~~~"}`, `{"p":"(secret)"}`},
		"other base64":      {encode("nothing to hide"), encode("nothing to hide")},
	} {
		if got := c.redactSecrets(&api.Pod{}, []string{test.line})[0]; got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

// TestLogPath checks that the path of a log names its owner as the kubelet's path does, so that collectors for
// Kubernetes know it: <namespace>_<pod>_<UUID>/<container>/<run>.log.
func TestLogPath(t *testing.T) {
	root := t.TempDir()
	collector := regexp.MustCompile(
		`^(?P<namespace>[^_/]+)_(?P<pod>[^_/]+)_(?P<uid>[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12})/(?P<container>[^_./]+)/(?P<run>[0-9]+)\.log$`,
	)
	seen := map[string]bool{}
	for name, test := range map[string]struct {
		namespace, pod, uid, container string
		run                            int
	}{
		"app":                {"default", "web-1", api.NewUID(), "main", 0},
		"job with a sidecar": {"shop", "report-20260102-0-0", api.NewUID(), "side-car", 12},
		"longest names": {
			strings.Repeat("n", 63), strings.Repeat("p", 63), api.NewUID(), strings.Repeat("c", 63), 1,
		},
		"short UID": {"default", "web-1", "short", "main", 0},
	} {
		t.Run(name, func(t *testing.T) {
			dir := LogDir(root, api.Pods.Ref(test.namespace, test.pod), test.uid)

			path, err := filepath.Rel(root, LogPath(dir, test.container, test.run))
			if err != nil {
				t.Fatal(err)
			}

			m := collector.FindStringSubmatch(path)
			if m == nil || m[1] != test.namespace || m[2] != test.pod || m[5] != test.container ||
				m[6] != fmt.Sprint(test.run) || seen[m[3]] || len(filepath.Base(dir)) > 255 {
				t.Fatalf("a collector finds %q in %s, want %+v", m, path, test)
			}

			seen[m[3]] = true

			if got := FindLogDir(root, test.uid); got != "" {
				t.Errorf("found %s, which does not exist", got)
			}

			if err := os.MkdirAll(dir, 0o755); err != nil {
				t.Fatal(err)
			}

			if got := FindLogDir(root, test.uid); got != dir {
				t.Errorf("found %q by UID, want %s", got, dir)
			}
		})
	}
}

// A pod that never had a container must not leave a directory of logs.
func TestLogOwnerNeedsLogs(t *testing.T) {
	w := &worker{cfg: &Config{Logs: t.TempDir()}}
	w.pod.Meta = api.Meta{Namespace: "shop", Name: "web-1", UID: api.NewUID()}

	w.recordLogOwner()

	if got := FindLogDir(w.cfg.Logs, w.pod.Meta.UID); got != "" {
		t.Fatalf("log directory = %s, want none", got)
	}

	dir := w.cfg.logDir(&w.pod)
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}

	w.recordLogOwner()

	if got, err := ReadLogOwner(dir); err != nil || got.Pod != "web-1" {
		t.Errorf("owner = %+v, %v, want web-1", got, err)
	}
}

func TestLogsOfEarlierRunsAreBoundedBySize(t *testing.T) {
	for size, want := range map[int64]int{100: 12, 8 << 20: 3, 40 << 20: 1} {
		w := &worker{cfg: &Config{Logs: t.TempDir()}}
		dir := w.cfg.logDir(&w.pod)

		for attempt := range 12 {
			path := LogPath(dir, "main", attempt)

			err := errors.Join(
				os.MkdirAll(filepath.Dir(path), 0o700),
				os.WriteFile(path, nil, 0o600),
				os.Truncate(path, size),
			)
			if err != nil {
				t.Fatal(err)
			}
		}

		w.removeOldLogs("main", 11)

		for attempt := range 12 {
			if _, err := os.Stat(LogPath(dir, "main", attempt)); (err == nil) != (attempt >= 12-want) {
				t.Errorf("logs of %d bytes: run %d has the error %v, want the last %d runs", size, attempt, err, want)
			}
		}
	}
}
