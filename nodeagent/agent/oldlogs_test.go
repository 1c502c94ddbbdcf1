package agent

import (
	"encoding/json"
	"errors"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
)

// TestCleanLogs checks that logs of pods that have left the node are removed only when they use too much of the disk.
func TestCleanLogs(t *testing.T) {
	const day, diskPerPod = 24 * time.Hour, 4 * minFileCost / maxOldLogs

	now := time.Now()
	for name, test := range map[string]struct {
		diskSize int64
		ages     map[string]time.Duration // by UID, whose first letter is the app
		want     string
	}{
		"any age":                 {1 << 40, map[string]time.Duration{"a": time.Hour, "b": 400 * day}, "a b"},
		"size":                    {2 * diskPerPod, map[string]time.Duration{"a1": 3 * day, "a2": day, "a3": 2 * day}, "a2 a3"},
		"noisy neighbour":         {2 * diskPerPod, map[string]time.Duration{"a": 3 * day, "b1": day, "b2": 0}, "a b2"},
		"app that is long gone":   {2 * diskPerPod, map[string]time.Duration{"a": 30 * day, "b1": day, "b2": 0}, "b1 b2"},
		"larger than all allowed": {diskPerPod / 2, map[string]time.Duration{"a": time.Hour}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			a := &Agent{
				log:  hclog.NewNullLogger(),
				pods: pod.New(pod.Config{}),
				cfg: Config{
					Logs:      t.TempDir(),
					ImageDisk: func() (int64, int64, error) { return 0, test.diskSize, nil },
				},
			}
			for uid, age := range test.ages {
				path := pod.LogPath(pod.LogDir(a.cfg.Logs, api.Pods.Ref("shop", "web"), uid), api.MainContainer, 0)
				if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
					t.Fatal(err)
				}

				owner := filepath.Join(path, "../../pod.json")

				for file, text := range map[string]string{path: "line", owner: `{"app":"` + uid[:1] + `"}`} {
					err := errors.Join(os.WriteFile(file, []byte(text), 0o600), os.Chtimes(file, now, now.Add(-age)))
					if err != nil {
						t.Fatal(err)
					}
				}
			}

			a.cleanLogs(now)

			var kept []string
			for _, d := range a.listOldLogs() {
				for uid := range test.ages {
					if d.path == pod.FindLogDir(a.cfg.Logs, uid) {
						kept = append(kept, uid)
					}
				}
			}

			slices.Sort(kept)

			if got := strings.Join(kept, " "); got != test.want {
				t.Errorf("the node keeps the logs %q, want %q", got, test.want)
			}
		})
	}
}

// TestLongLogList checks that the list of logs stays below the size that the API server accepts,
// and has the newest ones.
func TestLongLogList(t *testing.T) {
	testkit.SkipIfShort(t, "it writes 5,000 directories")
	t.Parallel()

	a := &Agent{cfg: Config{Logs: t.TempDir()}}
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

		dir := pod.LogDir(a.cfg.Logs, api.Pods.Ref("default", strings.Repeat("x", 63)), uid)
		if err := os.Mkdir(dir, 0o755); err != nil {
			t.Fatal(err)
		}

		if err := os.WriteFile(filepath.Join(dir, "pod.json"), owner, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	w := httptest.NewRecorder()
	if err := a.serveLogList(w, httptest.NewRequest("GET", "/v1/logs?namespace=default", nil)); err != nil {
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

	err := errors.Join(a.serveLogList(w, next), json.Unmarshal(w.Body.Bytes(), &logs))
	if err != nil || len(logs.Items) != 2 {
		t.Errorf("the next page has %d logs (%v), want the oldest two", len(logs.Items), err)
	}
}
