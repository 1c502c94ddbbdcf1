package testcluster

import (
	"bufio"
	"context"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// level returns the cluster level from the metrics of the server at url.
func (c *Cluster) level(ctx context.Context, url string) (string, error) {
	roots, err := pki.LoadRoots(c.CAFile())
	if err != nil {
		return "", err
	}

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url+"/metrics", nil)
	if err != nil {
		return "", err
	}

	req.Header.Set("Authorization", "Bearer "+c.Token())
	tr := &http.Transport{TLSClientConfig: roots}
	defer tr.CloseIdleConnections()

	res, err := (&http.Client{Transport: tr}).Do(req)
	if err != nil {
		return "", err
	}
	defer res.Body.Close()

	lines := bufio.NewScanner(res.Body)
	for lines.Scan() {
		if v, ok := strings.CutPrefix(lines.Text(), "clusterd_level "); ok {
			return v, nil
		}
	}

	return "", lines.Err()
}

// TestServersAreUpgraded upgrades three servers one by one to a version with a higher
// level, while clients write. One server is downgraded in between. No write may be lost,
// and no pod restarted. When all servers are upgraded, the cluster gets the new level, and
// a downgrade is no longer possible.
func TestServersAreUpgraded(t *testing.T) {
	markSlow(t)

	c := Start(t, Config{Servers: 3, Nodes: 1})

	app := newApp("fake/run", 1)
	mustCreate(t, c.Client(), api.Apps, app)

	c.awaitVoters("s1", "s2", "s3")
	pod := c.awaitOnlyPod()

	writing, stop := context.WithCancel(t.Context())
	var writer sync.WaitGroup
	var acknowledged []string
	namespaces := client.Of(c.Client(), api.Namespaces)
	writer.Go(func() {
		for i := 0; writing.Err() == nil; i++ {
			name := "n" + strconv.Itoa(i)
			if _, err := namespaces.Put(writing, newNamespace(name)); err == nil {
				acknowledged = append(acknowledged, name)
			}

			pauseClient(writing)
		}
	})

	servers := client.Of(c.Client(), api.Servers)
	restart := func(p *Process, level int) {
		p.Stop()
		p.Level = level
		p.Start()
		c.Await(p.name+" is back", func(ctx context.Context) (bool, error) {
			s, err := servers.Get(ctx, "", p.name)
			return err == nil && s.Status.Level == level && s.Status.Role != api.ServerDead, err
		})
	}
	s1 := c.Servers[0]
	s2 := c.Servers[1]
	s3 := c.Servers[2]
	restart(s1, api.Level+1)
	restart(s2, api.Level+1)

	var level string

	c.Await("the metrics have the level", func(ctx context.Context) (_ bool, err error) {
		level, err = c.level(ctx, c.URL())
		return level != "", err
	})

	if level != strconv.Itoa(api.Level) {
		t.Errorf("level during the upgrade: got %s, want %d", level, api.Level)
	}

	restart(s2, api.Level)
	restart(s2, api.Level+1)
	restart(s3, api.Level+1)

	for _, url := range c.URLs() {
		c.Await("the cluster has the new level", func(ctx context.Context) (bool, error) {
			got, err := c.level(ctx, url)
			return got == strconv.Itoa(api.Level+1), err
		})
	}

	stop()
	writer.Wait()

	s3.Stop()
	s3.Level = api.Level

	_, err := s3.start(t.Context())
	if err == nil || !strings.Contains(err.Error(), "the only way back to an older version") {
		t.Errorf("start of the old version: got %v, want a refusal", err)
	}

	have := map[string]bool{}
	for _, ns := range mustList(t, c.Client(), api.Namespaces) {
		have[ns.Meta.Name] = true
	}

	for _, name := range acknowledged {
		if !have[name] {
			t.Errorf("the write of %s was acknowledged and is lost", name)
		}
	}

	pods := mustList(t, c.Client(), api.Pods)
	if len(pods) != 1 || pods[0].Meta.UID != pod.Meta.UID {
		t.Fatalf("got the pods %+v, want only %s", pods, pod.Meta.Name)
	}

	if got := pods[0].Status; !got.Ready || !got.ReadyAt.Equal(pod.Status.ReadyAt) {
		t.Errorf("got the pod status %+v, want ready since %s", got, pod.Status.ReadyAt)
	}

	if len(acknowledged) == 0 {
		t.Error("there were no acknowledged writes")
	}

	t.Logf("%d acknowledged writes", len(acknowledged))
}
