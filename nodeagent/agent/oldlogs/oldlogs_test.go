package oldlogs

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
)

// TestCleanLogs checks that logs of pods that have left the node are removed only when they use too much of the disk.
func TestCleanLogs(t *testing.T) {
	const day, diskPerPod = 24 * time.Hour, 4 * minFileCost / MaxDiskShare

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
			cleaner := Cleaner{
				Dir:  t.TempDir(),
				Pods: func() map[string]pod.View { return nil },
				Disk: func() (int64, int64, error) { return 0, test.diskSize, nil },
				Log:  hclog.NewNullLogger(),
			}
			for uid, age := range test.ages {
				path := pod.LogPath(pod.LogDir(cleaner.Dir, api.Pods.Ref("shop", "web"), uid), api.MainContainer, 0)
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

			cleaner.clean(now)

			var kept []string
			for _, d := range cleaner.listOldLogs() {
				for uid := range test.ages {
					if d.path == pod.FindLogDir(cleaner.Dir, uid) {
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
