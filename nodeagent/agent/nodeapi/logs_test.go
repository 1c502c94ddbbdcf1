package nodeapi

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
)

// loggingEdge is an edge that has only an access log.
type loggingEdge struct {
	Edge
	path string
}

func (e loggingEdge) AccessLogPath() string { return e.path }

func TestAccessLogHasOnlyLinesOfTheRoute(t *testing.T) {
	lines := []string{
		`{"namespace":"shop","route":"web","path":"/of-an-earlier-route"}` + "\n",
		`{"namespace":"shop","route":"web","path":"/1"}` + "\n",
		`{"namespace":"shop","route":"web","path":"/2"}` + "\n",
		`{"namespace":"shop","route":"web-2"}` + "\n",
		`{"namespace":"bank","route":"web","path":"\"namespace\":\"shop\""}` + "\n",
	}
	var records []byte
	for i, line := range lines {
		records = fmt.Appendf(records, "2026-01-01T00:00:0%d.000000000Z stdout F %s", i, line)
	}

	path := filepath.Join(t.TempDir(), "access.log")
	if err := os.WriteFile(path, records, 0o600); err != nil {
		t.Fatal(err)
	}

	handler := NewHandler(Config{Edge: loggingEdge{path: path}, Applied: http.NotFoundHandler()})
	for tail, want := range map[string]string{
		"":  lines[1] + lines[2],
		"9": lines[1] + lines[2],
		"1": lines[2],
		"0": "",

		"1&until=2026-01-01T00:00:01Z": lines[1],
	} {
		t.Run("tail="+tail, func(t *testing.T) {
			w := httptest.NewRecorder()
			handler.ServeHTTP(w,
				httptest.NewRequest("GET", "/v1/routes/shop/web/logs?created_at=2026-01-01T00:00:01Z&tail="+tail, nil))

			if got := w.Body.String(); got != want {
				t.Errorf("tail=%s: got %q, want %q", tail, got, want)
			}
		})
	}
}

func TestTimeRangeSpansTheRunsOfAContainer(t *testing.T) {
	const at = "2026-01-01T00:00:0"

	logs := t.TempDir()
	handler := NewHandler(Config{Pods: pod.New(pod.Config{}), Logs: logs, Applied: http.NotFoundHandler()})

	for run := range 3 {
		var records []byte
		for i := run * 3; i < run*3+3; i++ {
			records = fmt.Appendf(records, "%s%d.000000000Z stdout F %d\n", at, i, i)
		}

		path := pod.LogPath(pod.LogDir(logs, api.Pods.Ref("shop", "web"), "uid"), api.MainContainer, run)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, records, 0o600)); err != nil {
			t.Fatal(err)
		}
	}

	for query, want := range map[string]string{
		"":                           "678",
		"until=@4Z":                  "01234",
		"since=@2Z&until=@6Z":        "23456",
		"until=@7Z&tail=1":           "7",
		"until=@4Z&tail=3":           "234",
		"until=@4Z&tail=0":           "",
		"since=@3Z&until=@4Z&tail=9": "34",
		"since=@0Z&tail=4":           "5678",
		"until=@4Z&previous=true":    "34",
		"until=900000h&tail=2":       "",
	} {
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequest("GET", "/v1/pods/uid/logs?"+strings.ReplaceAll(query, "@", at), nil))

		if got := strings.ReplaceAll(w.Body.String(), "\n", ""); got != want {
			t.Errorf("%s: got the lines %q, want %q", query, got, want)
		}
	}
}
