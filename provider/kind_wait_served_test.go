//go:build !race

package provider_test

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
)

// TestApplyWaitsForProxies adds a node that has no proxy at first, and then one that hangs.
func TestApplyWaitsForProxies(t *testing.T) {
	testkit.SkipIfShort(t, "it waits 10 seconds for a hung proxy")

	t.Parallel()

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{Nodes: 1})}

	token, err := pki.ParseJoinToken(c.NewJoinToken())
	if err != nil {
		t.Fatal(err)
	}

	node, err := hollow.Join(t.Context(), hollow.MemberConfig{
		Servers: []string{c.Addr()},
		Token:   token,
		Node:    hollow.Config{Name: "hung", Logs: t.TempDir(), Contents: t.TempDir()},
	})
	if err != nil {
		t.Fatal(err)
	}

	done := make(chan error)
	go func() { done <- node.Run(t.Context()) }()

	t.Cleanup(func() {
		_ = <-done
		node.Close()
	})

	testkit.EventuallyNoError(t, "the node is connected", func() error {
		return c.Client().Call(t.Context(), "GET", "/v1/nodes/hung/images", nil, nil, nil)
	})

	p, _ := newPlugin(t, c.buildSettings())
	create := func(name string) string {
		app := p.create("clusterd_app", attrs{
			"name":   newString(name),
			"image":  newString("nginx:1"),
			"update": newStringObject("healthy_for", "0s"),
		})
		service := p.create("clusterd_service", attrs{"name": newString(name), "app": newString(name)})

		return formatDiagnostics(append(app.Diagnostics, service.Diagnostics...))
	}

	if got := create("first"); got != "" {
		t.Errorf("before the proxy hangs: got %q, want no diagnostics", got)
	}

	node.ProxyPause.Begin(time.Hour)

	got := create("web")
	for _, kind := range []string{"App", "Service"} {
		want := "warning " + kind + " default/web is not served by all nodes yet: 1 of the nodes (hung) did not"
		if !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
