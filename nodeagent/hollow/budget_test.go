package hollow_test

import (
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// measureWritten returns the bytes that the files of pods take, in pages.
func (c *cluster) measureWritten() (bytes int64) {
	const page = 4 << 10

	for _, dir := range []string{c.node.Files.Dir, c.node.Files.Memory} {
		_ = filepath.WalkDir(dir, func(_ string, entry fs.DirEntry, err error) error {
			bytes += (must(must(entry, err).Info()).Size() + page - 1) / page * page
			return nil
		})
	}

	return bytes
}

// The largest pod that fits starts and stays within its budget. The node refuses one with a further entry by itself.
func TestFilesStayWithinTheBudget(t *testing.T) {
	const ofEveryPod = 40 << 10 // its directories, and the files in /etc

	data := map[string]string{"large": strings.Repeat("x", 50_000), "a/b/c/d": "", "e": "x"}

	for name, add := range map[string]func(c *api.Container, key string){
		"files":     func(c *api.Container, key string) { c.Files["/"+key] = api.File{Config: "web/large"} },
		"inline":    func(c *api.Container, key string) { c.Files["/"+key] = api.File{Content: data["large"][:8193]} },
		"mounts":    func(c *api.Container, key string) { c.Mounts["/"+key] = api.Mount{Config: "web"} },
		"variables": func(c *api.Container, key string) { c.Configs[key] = "web/large" },
		"mount points": func(c *api.Container, key string) {
			c.Mounts["/m"] = api.Mount{Config: "web"}
			c.Files["/m/"+key+"/a/b/c/d/e/f"] = api.File{Content: "x"}
		},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "mount points" {
				testkit.SkipIfRacing(t, "another case runs the same goroutines")
			}

			run(t, func(c *cluster) {
				c.writeFiles()

				config := &api.Config{Meta: api.Meta{Namespace: "default", Name: "web"}}
				config.Spec.Data = data

				version := must(client.Of(c.client, api.Configs).Put(c.Context(), config)).Spec.Content("config/web")
				footprints := map[string]api.Footprint{version.Of: version.Footprint}

				var largest api.PodSpec

				c.create("over", func(s *api.PodSpec) {
					s.Memory = "4Mi"
					s.Contents = map[string]string{version.Of: version.Hash}
					s.Files = map[string]api.File{}
					s.Mounts = map[string]api.Mount{}
					s.Configs = map[string]string{}

					for i := 0; s.MeasureFiles(footprints).Excess() <= 0 && i < 200; i++ {
						largest = api.Clone(*s)
						add(&s.Container, fmt.Sprint("k", i))
					}
				})
				c.after(5 * time.Second)

				fatal := api.Deref(c.get("over").Status.Fatal)
				if got := c.measureWritten(); got > ofEveryPod || !strings.Contains(fatal.Message, "the limit is 1Mi") {
					t.Errorf("got %d bytes and %+v, want no files and an error with the limit", got, fatal)
				}

				c.create("fits", func(s *api.PodSpec) { *s = largest })
				c.after(5 * time.Second)

				if got, status := c.measureWritten(), c.get("fits").Status; got > 1<<20+ofEveryPod || !status.Ready {
					t.Errorf("got %d bytes and %+v, want at most 1Mi and a ready pod", got, status)
				}
			})
		})
	}
}

func TestLargeFilesWaitForRoomOnTheDisk(t *testing.T) {
	run(t, func(c *cluster) {
		var free atomic.Int64

		c.writeFiles()
		c.stop()
		c.node.Files.Disk = func() (diskspace.Usage, error) {
			return diskspace.Usage{Size: 1 << 30, Free: free.Load()}, nil
		}
		c.start()

		for name, size := range map[string]int{"small": 10, "large": 100_000} {
			c.create(name, func(s *api.PodSpec) {
				s.Files = map[string]api.File{"/a": {Content: strings.Repeat("x", size)}}
			})
		}

		c.after(30 * time.Second)

		if got := c.get("large").Status; !strings.Contains(got.Message, "nearly full") || !c.get("small").Status.Ready {
			t.Errorf("got %+v, want that only the large pod waits for the disk", got)
		}

		free.Store(1 << 29)
		c.after(time.Minute)

		if got := c.get("large").Status; !got.Ready {
			t.Errorf("got %+v, want a ready pod", got)
		}
	})
}
