package nodeapi

import (
	"encoding/json"
	"errors"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
)

// TestLongLogList checks that the list of logs stays below the size that the API server accepts,
// and has the newest ones.
func TestLongLogList(t *testing.T) {
	testkit.SkipIfShort(t, "it writes 5,000 directories")
	t.Parallel()

	h := &handler{Config{Logs: t.TempDir()}}
	for i := range maxListedLogs + 2 {
		uid := strconv.Itoa(i)

		owner, err := json.Marshal(api.PodLog{
			UID:       uid,
			Pod:       strings.Repeat("x", 63),
			Namespace: "default",
			CreatedAt: time.Unix(int64(i), 0),
		})
		if err != nil {
			t.Fatal(err)
		}

		dir := pod.LogDir(h.Logs, api.Pods.Ref("default", strings.Repeat("x", 63)), uid)
		if err := os.Mkdir(dir, 0o755); err != nil {
			t.Fatal(err)
		}

		if err := os.WriteFile(filepath.Join(dir, "pod.json"), owner, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	w := httptest.NewRecorder()
	if err := h.serveLogList(w, httptest.NewRequest("GET", "/v1/logs?namespace=default", nil)); err != nil {
		t.Fatal(err)
	}

	size := w.Body.Len()
	var logs api.PodLogs
	if err := json.Unmarshal(w.Body.Bytes(), &logs); err != nil {
		t.Fatal(err)
	}

	if len(logs.Items) != maxListedLogs || logs.Items[0].UID != strconv.Itoa(maxListedLogs+1) || size > 4<<20 {
		t.Errorf("%d logs with %d bytes, the first is %+v, want the newest ones in at most 4 MiB",
			len(logs.Items), size, logs.Items[0])
	}

	w = httptest.NewRecorder()
	next := httptest.NewRequest(
		"GET",
		"/v1/logs?namespace=default&until="+logs.NextUntil.UTC().Format(time.RFC3339),
		nil,
	)

	err := errors.Join(h.serveLogList(w, next), json.Unmarshal(w.Body.Bytes(), &logs))
	if err != nil || len(logs.Items) != 2 {
		t.Errorf("the next page has %d logs (%v), want the oldest two", len(logs.Items), err)
	}
}
